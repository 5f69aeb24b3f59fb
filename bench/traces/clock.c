// Preloaded into a server by `ochre-bench cache`: the date runs ahead by the seconds in the file $AHEAD.
// LRU counts seconds, so a replay at full speed would mislead without it.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile uint32_t *ahead;
static int (*library_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void start(void) {
    ahead = mmap(NULL, sizeof *ahead, PROT_READ, MAP_SHARED, open(getenv("AHEAD"), O_RDONLY), 0);
    if (ahead == MAP_FAILED) abort();
    library_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t id, struct timespec *now) {
    // The allocator reads the clock before any constructor has run.
    if (!library_clock) return syscall(SYS_clock_gettime, id, now);

    int status = library_clock(id, now);
    if (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE) now->tv_sec += *ahead;
    return status;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec precise;
    int status = clock_gettime(CLOCK_REALTIME, &precise);
    *now = (struct timeval){precise.tv_sec, precise.tv_nsec / 1000};
    return status;
}
