// What the driver calls, through `world.py`.

#include "world.h"

#include <signal.h>
#include <sys/wait.h>

EXPORT struct host *simulation_host(int host) { return &world->hosts[host]; }

EXPORT uint64_t simulation_schedule_hash(void) { return world->schedule_hash; }

EXPORT uint64_t simulation_disk_hash(void) { return world->disk_hash; }

// Reserves the main thread of a process that is about to start, and returns its number.
EXPORT int simulation_reserve(int host) { return add_thread(0, host) - world->threads; }

static void await_death(pid_t process) {
    siginfo_t death;
    waitid(P_PID, process, &death, WEXITED | WNOWAIT);
}

static void remove_process(pid_t process) {
    for (int index = 0; index < world->threads_used; index++) {
        if (world->threads[index].process == process) world->threads[index] = (struct thread){.state = UNUSED};
    }
    // The driver is at the other end of all its sockets and pipes.
    wake_pollers(driver());
}

// A process that exits or crashes takes the turn with it. So a thread outside the schedule waits for that.
static void *pass_turn_after_death(void *argument) {
    pid_t process = (intptr_t)argument;
    await_death(process);
    if (world->running->process == process) {
        remove_process(process);
        pass_turn();
    }
    return NULL;
}

// Names the process that was started for a reserved thread.
EXPORT void simulation_adopt(int thread, pid_t process) {
    world->threads[thread].process = process;
    pthread_t watcher;
    if (REAL(pthread_create)(&watcher, NULL, pass_turn_after_death, (void *)(intptr_t)process) != 0) {
        give_up("no thread can watch the process");
    }
    pthread_detach(watcher);
}

// The main thread raises the signal itself, so that the handler runs during its turn.
EXPORT void simulation_signal(int thread, int signal) {
    world->threads[thread].signal = signal;
    world->threads[thread].state = RUNNABLE;
}

EXPORT void simulation_kill(pid_t process) {
    kill(process, SIGKILL);
    await_death(process);
    remove_process(process);
}

// Whether the process still takes turns.
EXPORT bool simulation_is_alive(int thread, pid_t process) { return world->threads[thread].process == process; }
