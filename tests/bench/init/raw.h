/* System calls without a C library, whose start-up would take longer than what is measured. For x86-64 only. */
#include <linux/sched.h>
#include <stdint.h>

enum {
    READ = 0,
    WRITE = 1,
    OPEN = 2,
    CLOSE = 3,
    MAP = 9,
    SIGMASK = 14,
    PIPE = 22,
    NANOSLEEP = 35,
    FORK = 57,
    VFORK = 58,
    EXECVE = 59,
    EXIT = 60,
    WAIT4 = 61,
    KILL = 62,
    SIGTIMEDWAIT = 128,
    CLOCK = 228,
};
enum { HUP = 1, KILLED = 9, USR1 = 10, TERM = 15, CHLD = 17 };

static inline long call(long number, long a, long b, long c, long d) {
    long result;
    register long r10 __asm__("r10") = d;
    __asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10) : "rcx", "r11", "memory");
    return result;
}

/* Maps an open file from offset 0, with PROT_READ | PROT_WRITE and MAP_SHARED. */
static inline void *map(long file, long size) {
    long result;
    register long r10 __asm__("r10") = 1, r8 __asm__("r8") = file, r9 __asm__("r9") = 0;
    __asm__ volatile("syscall" : "=a"(result) : "a"(MAP), "D"(0), "S"(size), "d"(3), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return (void *)result;
}

static inline _Noreturn void exit_now(int status) {
    for (;;)
        call(EXIT, status, 0, 0, 0);
}

static inline int same(const char *a, const char *b) {
    while (*a && *a == *b)
        a++, b++;
    return *a == *b;
}

static inline long number(const char *digits) {
    long value = 0;
    while (*digits >= '0' && *digits <= '9')
        value = 10 * value + (*digits++ - '0');
    return value;
}

/* Nanoseconds of CLOCK_MONOTONIC. */
static inline uint64_t now(void) {
    int64_t time[2];
    call(CLOCK, 1, (long)time, 0, 0);
    return (uint64_t)time[0] * 1000000000 + (uint64_t)time[1];
}

static inline void block(void) {
    uint64_t mask = ~0ull;
    call(SIGMASK, 2, (long)&mask, 0, 8);
}

static inline void unblock(void) {
    uint64_t mask = 0;
    call(SIGMASK, 2, (long)&mask, 0, 8);
}

/* Waits for one of the signals HUP, USR1, TERM and CHLD. */
static inline int wait_signal(void) {
    uint64_t mask = 1 << (HUP - 1) | 1 << (USR1 - 1) | 1 << (TERM - 1) | 1 << (CHLD - 1);
    return (int)call(SIGTIMEDWAIT, (long)&mask, 0, 0, 8);
}

int raw_main(int count, char **words, char **environment);

/* The entry point. It takes argc, argv and envp from the stack, and exits with the result of raw_main. */
__asm__(".globl _start\n_start: mov (%rsp), %edi\n lea 8(%rsp), %rsi\n lea 8(%rsi,%rdi,8), %rdx\n and $-16, %rsp\n call raw_main\n"
        "mov %eax, %edi\n mov $60, %eax\n syscall\n");

void *memset(void *at, int byte, unsigned long count) {
    for (char *to = at; count--;)
        *to++ = (char)byte;
    return at;
}
