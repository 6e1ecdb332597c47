/* A minimal init, which shows the lowest possible cost. It starts COUNT copies of a program, restarts each that
 * exits, and forwards USR1 to the first. On TERM it signals all of them, and exits with the last. It has no
 * configuration, log or timer. With a COUNT of 0 it runs the program once, and exits with it.
 *
 *   floor COUNT PROGRAM ARG...
 */
#include "raw.h"

static long pids[4096];

static long start(char **words, char **environment) {
    long pid = call(VFORK, 0, 0, 0, 0);
    if (pid == 0) {
        unblock();
        call(EXECVE, (long)words[0], (long)words, (long)environment, 0);
        exit_now(127);
    }
    return pid;
}

int raw_main(int count, char **words, char **environment) {
    block();
    (void)count;
    long wanted = number(words[1]), left = wanted, ends = wanted == 0;
    if (ends)
        wanted = left = 1;
    for (long at = 0; at < wanted; at++)
        pids[at] = start(words + 2, environment);
    for (;;)
        switch (wait_signal()) {
        case TERM:
            ends = 1;
            for (long at = 0; at < wanted; at++)
                call(KILL, pids[at], TERM, 0, 0);
            break;
        case USR1:
            call(KILL, pids[0], USR1, 0, 0);
            break;
        case CHLD:
            for (;;) {
                int status;
                long pid = call(WAIT4, -1, (long)&status, 1, 0);
                if (pid <= 0)
                    break;
                for (long at = 0; at < wanted; at++)
                    if (pids[at] == pid) {
                        if (!ends)
                            pids[at] = start(words + 2, environment);
                        else if (--left == 0)
                            return status >> 8;
                    }
            }
        }
}
