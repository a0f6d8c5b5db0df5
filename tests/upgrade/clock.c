// Preloaded into a server, this adds CLOCK_OFFSET_S seconds to its wall clock. The monotonic clock does not change.
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static time_t offset;

__attribute__((constructor)) static void read_offset(void) {
    const char *text = getenv("CLOCK_OFFSET_S");
    offset = text ? atoll(text) : 0;
}

// Makes the system call itself: dlsym may allocate, and an allocator may read the clock.
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += offset;
    }
    return result;
}
