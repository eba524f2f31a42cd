// The library that every process of a simulation preloads. It replaces functions of libc, so that one thread
// of all processes runs at a time, a seed chooses which, and time passes only as the schedule says.
//
//   scheduler.c   whose turn it is, and how a process joins
//   control.c     what the driver calls to start, signal and kill processes
//   threads.c     threads and futexes
//   clocks.c      clocks, sleeps and random bytes
//   sockets.c     sockets and epoll
//   disk.c        files, with their delays and errors, and the record for power cuts
//
// Only the thread whose turn it is runs any of this code, so nothing here needs a lock.
#pragma once
#define _GNU_SOURCE

#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

enum { THREADS_MAX = 1024, HOSTS_MAX = 16, DESCRIPTORS_MAX = 16384 };

#define MICROSECOND INT64_C(1000)
#define MILLISECOND (1000 * MICROSECOND)
#define SECOND (1000 * MILLISECOND)
#define NEVER INT64_MAX

// Marks a function that replaces one of libc, or that the driver calls.
#define EXPORT __attribute__((visibility("default")))

// The function of libc that this library hides.
#define REAL(name)                                 \
    ({                                             \
        static __typeof__(name) *real;             \
        if (!real) real = dlsym(RTLD_NEXT, #name); \
        real;                                      \
    })

// A machine and its faults, which the driver sets. `Host` in `world.py` has the same fields.
// All times in this library are nanoseconds.
struct host {
    int64_t clock_offset;
    int64_t is_paused;
    // The longest that a thread is kept from the CPU, and that a read and a sync take.
    int64_t stall_max;
    int64_t read_max;
    int64_t sync_max;
    // With 0, none fails.
    int64_t failing_reads_one_in;
    int64_t failing_writes_one_in;
};

enum state { UNUSED, RUNNABLE, SLEEPING, WAITS_FOR_FUTEX, WAITS_FOR_EPOLL };

struct thread {
    enum state state;
    // When it runs again if nothing wakes it.
    int64_t deadline;
    const void *futex;
    pid_t process;
    int host;
    // A signal that it raises in its next turn.
    int signal;
    // The real futex on which it waits for its turn.
    uint32_t has_turn;
    pthread_t handle;
    void *(*routine)(void *);
    void *argument;
};

// The memory that all processes share.
struct world {
    int64_t now;
    uint64_t random;
    // Hashes of all turns, and of all bytes written to disks. They show whether two runs were the same.
    uint64_t schedule_hash;
    uint64_t disk_hash;
    struct thread *running;
    // A thread that has passed on its turn, but may still be freeing its memory.
    pid_t exiting_process;
    pid_t exiting_thread;
    // Whether a socket's buffer has ever been full. From then on, a read must wake the writer.
    bool has_full_sockets;
    int threads_used;
    struct host hosts[HOSTS_MAX];
    // The first is the driver's.
    struct thread threads[THREADS_MAX];
};

extern struct world *world;
// Null in a thread that is outside the schedule.
extern __thread struct thread *self;

static inline pid_t driver(void) { return world->threads[0].process; }
// Whether this is a thread of a node or a command. The driver has real files and real random bytes.
static inline bool in_product(void) { return self && self != world->threads; }
static inline struct host *own_host(void) { return &world->hosts[self->host]; }
static inline uint64_t mix(uint64_t hash, uint64_t value) {
    hash = (hash ^ value) * 0x100000001b3;
    return hash ^ (hash >> 29);
}
static inline int fail_with(int error) {
    errno = error;
    return -1;
}

// scheduler.c
_Noreturn void give_up(const char *reason);
uint64_t draw(void);
bool one_in(int64_t count);
struct thread *add_thread(pid_t process, int host);
void pass_turn(void);
void await_turn(void);
bool block(enum state state, int64_t deadline);
void sleep_until(int64_t deadline);
void sleep_up_to(int64_t duration);
void preempt(void);

// clocks.c
int64_t deadline_after(int64_t start, const struct timespec *duration);

// sockets.c
void wake_pollers(pid_t process);
size_t total_length(const struct iovec *parts, size_t count);
ssize_t after_send(int descriptor, ssize_t sent, size_t wanted);
void forget_socket(int descriptor);
