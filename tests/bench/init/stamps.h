/* Time stamps of events, in a file that all processes map. With write(2), a thousand services that exit at once would
 * contend for the file's lock. */
#include <stdint.h>

struct stamp {
    /* This field is written last, so 0 marks an incomplete stamp. */
    uint32_t kind;
    uint32_t status;
    uint64_t at;
};
struct stamps {
    uint64_t count;
    uint64_t unused;
    struct stamp all[65535];
};

/* Appends a stamp. Returns 0 if the file is full. */
static inline int stamp(struct stamps *stamps, uint32_t kind, uint32_t status, uint64_t at) {
    uint64_t index = __atomic_fetch_add(&stamps->count, 1, __ATOMIC_RELAXED);
    if (index >= sizeof stamps->all / sizeof *stamps->all)
        return 0;
    stamps->all[index].status = status;
    stamps->all[index].at = at;
    __atomic_store_n(&stamps->all[index].kind, kind, __ATOMIC_RELEASE);
    return 1;
}
