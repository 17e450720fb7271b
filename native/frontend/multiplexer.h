/*
 * The multiplexer: reads the commands of many clients, joins them into a bundle for each group, and sends the replies.
 *
 * module.c has the Python type and the clients, receive.c the way in, plan.c divides a pipeline, reply.c is the way
 * out.  Sockets never block, so the interpreter's lock is kept.  tests/accel/multiplexer_model.py is the specification,
 * and documents the methods.  Functions that return -1 or NULL have set an exception.
 */
#ifndef REDRAFT_MULTIPLEXER_H
#define REDRAFT_MULTIPLEXER_H

#include <Python.h>
#include <stdbool.h>

#include "../scan.h"

enum { SCRIPTS = 0, JOINED = 0xFFFF, LOCAL = 1 << 16, ANSWERED }; /* in place of a group */
enum { OTHER, PLAIN, CONTAINER, SCRIPT, EARLY, LATE, MULTI, EXEC, WATCH, JOINABLE, DIVISIBLE }; /* roles */
enum { BUNDLE_KINDS = (LOCAL + 1) * 2 * 2 };     /* groups, protocols, read or write */

typedef struct {
    char *bytes;
    size_t size, capacity;
} Buffer;

typedef struct {
    int64_t group;
    PyObject *reply; /* NULL until it has come */
} InflightCommand;

typedef struct {
    long long number;
    int proto, one_slot, reads_only, joins_max, watch_group, watch_words;
    Py_buffer groups;      /* of each slot */
    Py_buffer prefix;      /* of its database */
    Py_buffer watch;       /* the last words of its next EXEC */
    PyObject *permits;     /* or NULL */
    PyObject *recv, *send; /* the methods of its stream, or NULL */
    int last_command;
    double active_ms;
    PyObject *unfinished; /* a MULTI and the commands after it, or NULL */
    int64_t unfinished_count;
    PyObject *rest;            /* the start of the next command, or what follows a WATCH; or NULL */
    bool rest_has_commands;
    PyObject *unread;          /* read, and left to Python */
    bool readable;             /* the socket may have more, for which no event will come */
    InflightCommand *inflight; /* its pipeline, or NULL */
    int64_t count, unanswered, reply_bytes;
} Client;

/* One client's share of a bundle.  The number tells it from a later client with the same descriptor. */
typedef struct {
    int64_t number, fd, count, size;
} Member;

typedef struct Bundle {
    struct Bundle *next;
    int group, proto, write;
    bool has_transactions;
    Py_ssize_t count;
    Buffer data, members;
    PyObject *afterwards;
} Bundle;

typedef struct {
    Bundle *first, *last;
} Bundles;

/* A row of the command table. */
typedef struct {
    int arity, first_key, last_key, step;
} Row;

/* What has one reply. */
typedef struct {
    int group;
    bool write, is_transaction;
    size_t offset, size; /* of its request in the plan's `data` */
    PyObject *reply;     /* with ANSWERED; borrowed */
} Step;

typedef struct {
    Step *steps;
    int64_t count;
    Buffer data, queued;
    size_t end;                        /* of what is planned, as an offset in the input like the next ones */
    size_t afterwards, afterwards_end; /* not with WATCH, which is all of `data` */
    size_t unfinished, unfinished_end;
    int64_t unfinished_count;
    int afterwards_role, last_command;
    bool ends_watch;
} Plan;

/* One call of `receive`. */
typedef struct {
    double now_ms;
    const char *roles;
    PyObject *is_over_memory, *is_left; /* the latter may be None */
    int groups_with_room[16]; /* some for which `is_over_memory` has returned false, by the last bits of their ids */
    Py_ssize_t taken_bytes, arrived;
    Buffer answered;
    PyObject *unwatched;
} Turn;

typedef struct {
    PyObject_HEAD
    redraft_commands *table;
    Row *rows;
    Py_ssize_t row_count;
    Py_ssize_t read_bytes, pipeline_commands_max, kept_bytes_max, reply_bytes_max, bundle_bytes, bundle_commands;
    int one_group;    /* whether a pipeline for several groups is left to Python */
    Client **clients; /* by descriptor */
    int64_t clients_end;
    Bundles local, others;
    Bundle **newest; /* of each kind */
    PyObject *ok, *queued;
    /* Scratch space for one client at a time. */
    char *input, *output;
    int64_t *commands;
    Plan plan;
} Multiplexer;

static inline Client *client_at(const Multiplexer *self, int64_t fd) {
    return fd >= 0 && fd < self->clients_end ? self->clients[fd] : NULL;
}

/* Append a new reference, or the NULL of a failed call, to a list; -1 with an exception set. */
static inline int append_new(PyObject *list, PyObject *item) {
    int result = item == NULL ? -1 : PyList_Append(list, item);
    Py_XDECREF(item);
    return result;
}

PyObject *multiplexer_receive(Multiplexer *self, PyObject *args);
PyObject *multiplexer_take(Multiplexer *self, PyObject *unused);
PyObject *multiplexer_reply(Multiplexer *self, PyObject *args);
void multiplexer_free_bundles(Multiplexer *self, Bundles *bundles);
/* Plan the `count` commands of the last scan of `input`; 0 if they are left to Python. */
int multiplexer_plan(Multiplexer *self, const Client *client, Turn *turn, int64_t count);
int buffer_append(Buffer *buffer, const void *bytes, size_t size);
void client_end_pipeline(Client *client);

#endif
