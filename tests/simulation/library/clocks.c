// Clocks, sleeps and random bytes. All hosts share the monotonic clock, and each has its own wall clock.

#include "world.h"

#include <sys/random.h>
#include <time.h>

// The Unix time at which the monotonic clock was 0. With its uptime, a simulation begins at 2030-01-01T00:00Z.
#define BOOTED_AT (1892456000 * SECOND)

int64_t deadline_after(int64_t start, const struct timespec *duration) {
    if (duration->tv_sec >= (NEVER - start) / SECOND - 1) return NEVER;
    return start + duration->tv_sec * SECOND + duration->tv_nsec;
}

EXPORT int clock_gettime(clockid_t clock, struct timespec *time) {
    int64_t now = world->now;
    if (clock == CLOCK_REALTIME) now += BOOTED_AT + (self ? own_host()->clock_offset : 0);
    *time = (struct timespec){.tv_sec = now / SECOND, .tv_nsec = now % SECOND};
    return 0;
}

EXPORT int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *remaining) {
    (void)remaining;
    if (clock != CLOCK_MONOTONIC) give_up("a sleep by the wall clock");
    sleep_until(deadline_after(flags & TIMER_ABSTIME ? 0 : world->now, time));
    return 0;
}

EXPORT int nanosleep(const struct timespec *duration, struct timespec *remaining) {
    return clock_nanosleep(CLOCK_MONOTONIC, 0, duration, remaining);
}

EXPORT ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    if (!in_product()) return REAL(getrandom)(buffer, length, flags);
    for (size_t index = 0; index < length; index++) ((uint8_t *)buffer)[index] = draw();
    return length;
}
