// Whose turn it is. A thread keeps its turn until it blocks or is preempted, which happens only in a function
// of this library. The next thread is drawn from those that can run. If none can, time jumps to the first
// deadline.

#include "world.h"

#include <fcntl.h>
#include <linux/futex.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

// Computing takes no time of its own, so each turn is charged this much.
#define TURN (5 * MICROSECOND)
// The monotonic clock starts here, because programs subtract durations from it.
#define UPTIME (1000000 * SECOND)
// The same in every process, so that pointers into the world are valid in all of them.
#define WORLD_ADDRESS ((void *)0x2000000000)

struct world *world;
__thread struct thread *self;

_Noreturn void give_up(const char *reason) {
    dprintf(STDERR_FILENO, "the simulation cannot go on: %s\n", reason);
    abort();
}

// SplitMix64.
uint64_t draw(void) {
    uint64_t bits = world->random += 0x9e3779b97f4a7c15;
    bits = (bits ^ (bits >> 30)) * 0xbf58476d1ce4e5b9;
    bits = (bits ^ (bits >> 27)) * 0x94d049bb133111eb;
    return bits ^ (bits >> 31);
}

static int64_t draw_below(int64_t limit) { return limit > 0 ? (int64_t)(draw() % (uint64_t)limit) : 0; }

bool one_in(int64_t count) { return count > 0 && draw_below(count) == 0; }

struct thread *add_thread(pid_t process, int host) {
    int index = 0;
    while (index < world->threads_used && world->threads[index].state != UNUSED) index++;
    if (index == THREADS_MAX) give_up("too many threads");
    if (index == world->threads_used) world->threads_used++;
    world->threads[index] = (struct thread){.state = RUNNABLE, .process = process, .host = host};
    return &world->threads[index];
}

static struct thread *choose_thread(void) {
    for (;;) {
        struct thread *ready[THREADS_MAX];
        int count = 0;
        int64_t first_deadline = NEVER;
        for (struct thread *thread = world->threads; thread < world->threads + world->threads_used; thread++) {
            if (thread->state == UNUSED || world->hosts[thread->host].is_paused) continue;
            if (thread->state == RUNNABLE || thread->deadline <= world->now) {
                ready[count++] = thread;
            } else if (thread->deadline < first_deadline) {
                first_deadline = thread->deadline;
            }
        }
        if (count > 0) return ready[draw_below(count)];
        if (first_deadline == NEVER) give_up("all threads wait without a deadline");
        world->now = first_deadline;
    }
}

// Gives the turn to the next thread, which may be the caller.
void pass_turn(void) {
    world->now += TURN;
    struct thread *next = choose_thread();
    world->schedule_hash = mix(mix(world->schedule_hash, world->now), next - world->threads);
    world->running = next;
    __atomic_store_n(&next->has_turn, 1, __ATOMIC_SEQ_CST);
    if (next != self) REAL(syscall)(SYS_futex, &next->has_turn, FUTEX_WAKE, 1);
}

void await_turn(void) {
    int error = errno;
    while (!__atomic_exchange_n(&self->has_turn, 0, __ATOMIC_SEQ_CST)) {
        REAL(syscall)(SYS_futex, &self->has_turn, FUTEX_WAIT, 0, NULL);
    }
    // Which addresses the next allocations get depends on whether that thread has released its own.
    while (world->exiting_thread && tgkill(world->exiting_process, world->exiting_thread, 0) == 0) {
        REAL(sched_yield)();
    }
    world->exiting_thread = 0;
    errno = error;
}

// Returns whether the thread was woken before its deadline.
bool block(enum state state, int64_t deadline) {
    self->state = state;
    self->deadline = deadline;
    pass_turn();
    await_turn();
    bool was_woken = self->state == RUNNABLE;
    self->state = RUNNABLE;
    int signal = self->signal;
    self->signal = 0;
    if (signal) raise(signal);
    return was_woken;
}

void sleep_until(int64_t deadline) {
    do {
        block(SLEEPING, deadline);
    } while (world->now < deadline);
}

void sleep_up_to(int64_t duration) { sleep_until(world->now + draw_below(duration)); }

// Sometimes lets other threads run first, as a kernel might after any system call.
void preempt(void) {
    if (in_product() && one_in(16)) sleep_up_to(own_host()->stall_max);
}

// The driver creates the world from the seed. Every other process has a thread that the driver has reserved.
__attribute__((constructor)) static void join_world(void) {
    int file = REAL(open)("world", O_RDWR | O_CREAT, 0600);
    if (file < 0 || REAL(ftruncate)(file, sizeof *world) < 0) give_up("the world cannot be opened");
    world = mmap(WORLD_ADDRESS, sizeof *world, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (world != WORLD_ADDRESS) give_up("the world's address is taken");
    REAL(close)(file);

    const char *seed = getenv("SIMULATION_SEED");
    const char *reserved = getenv("SIMULATION_THREAD");
    if (reserved) {
        self = &world->threads[atoi(reserved)];
        await_turn();
    } else if (seed) {
        world->random = strtoull(seed, NULL, 10);
        world->now = UPTIME;
        world->running = self = add_thread(getpid(), 0);
    }
}
