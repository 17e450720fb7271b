/* Makes a running script call the host's checkpoint, at which it yields to the node or is ended.
 *
 * A hook looks at the clock every HOOK_INSTRUCTIONS, and loops in C every STEPS_PER_CHECKPOINT.  A single
 * instruction or step can take as long as a pass over the script's memory, so a timer on the thread's CPU
 * time also cuts the current count short.  If the kernel refuses the timer, the counts remain.
 */
#include <signal.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "api.h"

#ifndef sigev_notify_thread_id /* Older versions of glibc lack this name. */
#define sigev_notify_thread_id _sigev_un._tid
#endif

enum { HOOK_INSTRUCTIONS = 200, CHECKPOINT_NS = 1000 * 1000, TIMER_NS = 5 * CHECKPOINT_NS };

typedef struct {
    lua_State *volatile coroutine; /* The registry of its state keeps it alive. */
    volatile sig_atomic_t is_armed;
    bool is_set_up, has_timer;
    int timer;
    int64_t due_ns;
} watch;

static _Thread_local watch own;
static char coroutine_key;
volatile sig_atomic_t is_overdue;

static void hook(lua_State *L, void *Py_UNUSED(record)) {
    lua.sethook(L, hook, COUNT_HOOK, HOOK_INSTRUCTIONS);
    checkpoint(L);
}

/* lua_sethook is the one function of Lua that a signal handler may call to interrupt a script. */
static void on_timer(int Py_UNUSED(signal), siginfo_t *info, void *Py_UNUSED(context)) {
    if (info->si_code != SI_TIMER) return;
    watch *w = info->si_value.sival_ptr;
    w->is_armed = false;
    if (!w->coroutine || !lua.gethookmask(w->coroutine)) return;
    is_overdue = true;
    lua.sethook(w->coroutine, hook, COUNT_HOOK, 1);
}

/* These are system calls, because older C libraries keep the timers in a library of their own. */
static void arm(watch *w) {
    if (!w->is_set_up) {
        struct sigaction action = {.sa_sigaction = on_timer, .sa_flags = SA_SIGINFO | SA_RESTART};
        struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGVTALRM, .sigev_value.sival_ptr = w};
        event.sigev_notify_thread_id = (pid_t)syscall(SYS_gettid);
        w->has_timer = !sigaction(SIGVTALRM, &action, NULL) &&
                       !syscall(SYS_timer_create, CLOCK_THREAD_CPUTIME_ID, &event, &w->timer);
        w->is_set_up = true;
    }
    w->is_armed = true;
    if (w->has_timer) syscall(SYS_timer_settime, w->timer, 0, &(struct itimerspec){.it_value.tv_nsec = TIMER_NS}, NULL);
}

void stop_watching(void) { own.coroutine = NULL; }

void start_watching(lua_State *L) {
    lua.pushlightuserdata(L, &coroutine_key);
    lua.rawget(L, REGISTRY);
    own.coroutine = lua.tothread(L, -1);
    pop(L, 1);
    if (!own.is_armed) arm(&own);
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 * 1000 * 1000 + now.tv_nsec;
}

void checkpoint(lua_State *L) {
    if (!is_overdue && now_ns() < own.due_ns) return;
    is_overdue = false;
    stop_watching(); /* Other scripts may run during the checkpoint. */
    push_shared(L, "checkpoint");
    lua.call(L, 0, 0);
    start_watching(L);
    own.due_ns = now_ns() + CHECKPOINT_NS;
}

int offer_checkpoint(lua_State *L) { return checkpoint(L), 0; }

int set_hook(lua_State *L) {
    bool is_other = lua.tothread(L, 1);
    lua.pushlightuserdata(L, &coroutine_key);
    if (is_other) lua.pushvalue(L, 1);
    else lua.pushthread(L);
    lua_State *coroutine = lua.tothread(L, -1);
    lua.rawset(L, REGISTRY);
    start_watching(L);
    if (!lua.gethookmask(coroutine)) lua.sethook(coroutine, hook, COUNT_HOOK, HOOK_INSTRUCTIONS);
    /* Each new coroutine counts instructions from zero, so short ones would never reach the hook. */
    if (is_other && !lua.status(coroutine)) checkpoint(L);
    return 0;
}
