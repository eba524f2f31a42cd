// Threads and futexes. Rust's locks, channels and parked threads all wait in `syscall(SYS_futex, ...)`.
// The locks of libc are left alone: no thread loses its turn while it holds one.

#include "world.h"

#include <linux/futex.h>
#include <sched.h>
#include <stdarg.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <unistd.h>

// A thread that spins gets no turn for up to this long, so that time passes for the thread that it waits for.
#define YIELD_MAX (50 * MICROSECOND)

static int wake_waiters(const void *futex, int most) {
    int woken = 0;
    for (int index = 0; index < world->threads_used && woken < most; index++) {
        struct thread *thread = &world->threads[index];
        if (thread->state == WAITS_FOR_FUTEX && thread->process == self->process && thread->futex == futex) {
            thread->state = RUNNABLE;
            woken++;
        }
    }
    return woken;
}

static bool wait_on(const void *futex, int64_t deadline) {
    self->futex = futex;
    return block(WAITS_FOR_FUTEX, deadline);
}

static long futex(const uint32_t *word, int operation, uint32_t value, const struct timespec *timeout) {
    int command = operation & FUTEX_CMD_MASK;
    if (command == FUTEX_WAKE) {
        int woken = wake_waiters(word, value);
        preempt();
        return woken;
    }
    if (command != FUTEX_WAIT && command != FUTEX_WAIT_BITSET) give_up("an unknown operation on a futex");
    if (*word != value) return fail_with(EAGAIN);
    // The timeout of FUTEX_WAIT is relative, and that of FUTEX_WAIT_BITSET is absolute.
    int64_t deadline = timeout ? deadline_after(command == FUTEX_WAIT ? world->now : 0, timeout) : NEVER;
    return wait_on(word, deadline) ? 0 : fail_with(ETIMEDOUT);
}

EXPORT long syscall(long number, ...) {
    long argument[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) argument[index] = va_arg(list, long);
    va_end(list);
    if (self && number == SYS_futex) return futex((void *)argument[0], argument[1], argument[2], (void *)argument[3]);
    if (number == SYS_getrandom) return getrandom((void *)argument[0], argument[1], argument[2]);
    return REAL(syscall)(number, argument[0], argument[1], argument[2], argument[3], argument[4], argument[5]);
}

EXPORT int sched_yield(void) {
    if (self) sleep_up_to(YIELD_MAX);
    return 0;
}

// Its destructor ends a thread's last turn. That is after the destructors of Rust's thread-local values, which
// may still take locks.
static pthread_key_t last_turn;

static void end_thread(void *thread) {
    wake_waiters(thread, THREADS_MAX);
    world->exiting_process = self->process;
    world->exiting_thread = gettid();
    *self = (struct thread){.state = UNUSED};
    self = NULL;
    pass_turn();
}

__attribute__((constructor)) static void create_key(void) { pthread_key_create(&last_turn, end_thread); }

static void *run_thread(void *thread) {
    self = thread;
    await_turn();
    pthread_setspecific(last_turn, self);
    return self->routine(self->argument);
}

EXPORT int pthread_create(pthread_t *handle, const pthread_attr_t *options, void *(*routine)(void *), void *argument) {
    struct thread *thread = add_thread(self->process, self->host);
    thread->routine = routine;
    thread->argument = argument;
    if (REAL(pthread_create)(handle, options, run_thread, thread) != 0) give_up("a thread cannot be created");
    thread->handle = *handle;
    return 0;
}

EXPORT int pthread_join(pthread_t handle, void **result) {
    for (struct thread *thread = world->threads; thread < world->threads + world->threads_used; thread++) {
        while (thread->process == self->process && pthread_equal(thread->handle, handle)) wait_on(thread, NEVER);
    }
    return REAL(pthread_join)(handle, result);
}
