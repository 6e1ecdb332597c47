/* The service that the inits run. Its first act is to record its start time in FILE (stamps.h). It records signals.
 *
 *   svc FILE               records HUP and USR1, and exits on TERM; so does any unknown task
 *   svc FILE once          exits at once
 *   svc FILE crash         records a failure, and exits with status 1
 *   svc FILE orphans N     leaves N orphans one after another, then keeps running
 *   svc FILE lone N        the same, 5 ms apart
 *   svc FILE burst N       leaves N orphans that live, lets them exit together, then keeps running
 *
 * If it cannot create all orphans, it exits with status 1 and does not record DONE.
 */
#include "raw.h"
#include "stamps.h"

enum { STARTED = 2, SIGNALLED = 3, TERMINATED = 4, DONE = 5, FAILED = 6 };

static void record(struct stamps *stamps, uint32_t kind, uint64_t at) {
    if (!stamp(stamps, kind, 0, at))
        exit_now(1);
}

/* Waits for a child, which must exit with status 0. */
static void await(long child) {
    int status = 0;
    if (child < 0 || call(WAIT4, child, (long)&status, 0, 0) != child || status)
        exit_now(1);
}

static void orphans(long count, long pause) {
    int64_t time[2] = {0, pause};
    while (count--) {
        long child = call(FORK, 0, 0, 0, 0);
        if (child == 0)
            exit_now(call(FORK, 0, 0, 0, 0) < 0);
        await(child);
        if (pause)
            call(NANOSLEEP, (long)time, 0, 0, 0);
    }
}

static void burst(long count) {
    int gate[2], gone[2];
    char byte;
    call(PIPE, (long)gate, 0, 0, 0);
    call(PIPE, (long)gone, 0, 0, 0);
    long parent = call(FORK, 0, 0, 0, 0);
    if (parent == 0) {
        call(CLOSE, gate[1], 0, 0, 0);
        while (count--) {
            long child = call(FORK, 0, 0, 0, 0);
            if (child < 0)
                exit_now(1);
            if (child == 0) {
                call(READ, gate[0], (long)&byte, 1, 0);
                exit_now(0);
            }
        }
        exit_now(0);
    }
    await(parent);
    call(CLOSE, gate[1], 0, 0, 0);
    call(CLOSE, gone[1], 0, 0, 0);
    /* The read returns when the last orphan has exited. */
    call(READ, gone[0], (long)&byte, 1, 0);
}

int raw_main(int count, char **words, char **environment) {
    uint64_t at = now();
    (void)environment;
    block();
    /* O_RDWR */
    long file = call(OPEN, (long)words[1], 2, 0, 0);
    struct stamps *stamps = map(file, sizeof *stamps);
    call(CLOSE, file, 0, 0, 0);
    const char *task = count > 2 ? words[2] : "";
    if (same(task, "crash")) {
        record(stamps, FAILED, at);
        return 1;
    }
    record(stamps, STARTED, at);
    if (same(task, "once"))
        return 0;
    if (same(task, "orphans") || same(task, "lone") || same(task, "burst")) {
        if (!same(task, "burst"))
            orphans(number(words[3]), same(task, "lone") ? 5000000 : 0);
        else
            burst(number(words[3]));
        record(stamps, DONE, now());
    }
    for (;;)
        switch (wait_signal()) {
        case TERM:
            record(stamps, TERMINATED, now());
            return 0;
        case HUP:
        case USR1:
            record(stamps, SIGNALLED, now());
        }
}
