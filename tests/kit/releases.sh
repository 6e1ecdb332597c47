# The releases, with the commits from which tests build their programs and disks.
# shellcheck shell=bash

# `commit_of RELEASE` prints its commit. Any other name is taken for a revision of git, and printed as it is.
commit_of() {
    case $1 in
    # The three builds of 0.1.0 print no letter.
    0.1.0a) echo 4729dd7 ;;
    0.1.0b) echo 7fafa6c ;;
    0.1.0c) echo 9a9763c ;;
    0.2.0) echo 4d8a198 ;;
    0.3.0) echo f24160e8 ;;
    0.4.0) echo 450e206c ;;
    0.4.1) echo e1a6243c ;;
    *) echo "$1" ;;
    esac
}
