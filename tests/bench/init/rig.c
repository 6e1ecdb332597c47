/* Runs an init as PID 1 of new pid, mount, uts and ipc namespaces, and writes to FILE (stamps.h) when it was executed
 * and when it exited. Its first line on standard output is the pid of the init.
 *
 *   rig FILE PROGRAM ARG...
 *
 * The init's root is the directory `root` beside FILE, with an empty /run and /var/log. Each top-level directory of the
 * host that it lacks is bind-mounted. So its /etc has only what the caller has put there, and a unit table in it is on
 * the root mount, as in an image.
 *
 * PR_SET_PDEATHSIG kills the init when the rig exits, and the rig when its caller exits.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "stamps.h"

static void record(struct stamps *stamps, uint32_t kind, uint32_t status) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    if (!stamp(stamps, kind, status, (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec))
        exit(70);
}

/* Adds a directory or symlink of the host's root to the working directory, unless that has one of this name. */
static int add(const char *name) {
    char path[300], target[4096] = "";
    struct stat found;
    snprintf(path, sizeof path, "/%s", name);
    if (lstat(path, &found))
        return -1;
    if (S_ISLNK(found.st_mode))
        return readlink(path, target, sizeof target - 1) < 0 || (symlink(target, name) && errno != EEXIST);
    if (!S_ISDIR(found.st_mode))
        return 0;
    if (mkdir(name, 0755))
        return errno != EEXIST;
    int own = !strcmp(name, "proc") || !strcmp(name, "run");
    return own ? 0 : mount(path, name, 0, MS_BIND | MS_REC, 0);
}

/* Makes `directory` the root of this mount namespace. */
static int enter(const char *directory) {
    if (mount("none", "/", 0, MS_REC | MS_PRIVATE, 0) || mount(directory, directory, 0, MS_BIND, 0) || chdir(directory))
        return -1;
    DIR *host = opendir("/");
    for (struct dirent *entry; host && (entry = readdir(host));)
        if (entry->d_name[0] != '.' && add(entry->d_name))
            return -1;
    return !host || closedir(host) || mount("proc", "proc", "proc", 0, 0) || mount("tmpfs", "run", "tmpfs", 0, 0) ||
           mount("tmpfs", "var/log", "tmpfs", 0, 0) || syscall(SYS_pivot_root, ".", ".") ||
           umount2(".", MNT_DETACH) || chdir("/");
}

int main(int count, char **words) {
    if (count < 3 || !strchr(words[1], '/'))
        return 64;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    int file = open(words[1], O_RDWR | O_CLOEXEC), status = 0;
    struct stamps *stamps = mmap(0, sizeof *stamps, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (stamps == MAP_FAILED || unshare(CLONE_NEWPID | CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWIPC))
        return perror("rig"), 70;
    pid_t init = fork();
    if (init < 0)
        return perror("rig"), 70;
    if (init == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        char root[4096];
        int length = (int)(strrchr(words[1], '/') - words[1]);
        if (snprintf(root, sizeof root, "%.*s/root", length, words[1]) >= (int)sizeof root || enter(root))
            return perror("rig"), 70;
        record(stamps, 1, 0);
        execv(words[2], words + 2);
        return perror("rig"), 70;
    }
    printf("%d\n", init);
    fflush(stdout);
    waitpid(init, &status, 0);
    record(stamps, 9, (uint32_t)status);
    return 0;
}
