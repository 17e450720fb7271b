/* Distributes a bundle's replies to the sockets of its clients. */
#include "multiplexer.h"

#include <string.h>
#include <sys/socket.h>

void client_end_pipeline(Client *client) {
    for (int64_t i = 0; i < client->count; i++) Py_XDECREF(client->inflight[i].reply);
    PyMem_Free(client->inflight);
    client->inflight = NULL;
    client->count = client->unanswered = client->reply_bytes = 0;
}

static Member member_at(const char *members, Py_ssize_t position) {
    Member member;
    memcpy(&member, members + position * (Py_ssize_t)sizeof member, sizeof member);
    return member;
}

static bool counts_add_up(const char *members, Py_ssize_t member_count, int64_t replies) {
    for (Py_ssize_t position = 0; position < member_count; position++) {
        int64_t count = member_at(members, position).count;
        if (count < 0 || count > replies) return false;
        replies -= count;
    }
    return replies == 0;
}

static bool waits_for(const InflightCommand *command, int group) {
    return command->group == group && command->reply == NULL;
}

/* Attach `count` replies, starting at `first`, to the client's commands.  Return false if they are too large
 * or one of them is a chunked LongReply.
 */
static bool keep_replies(const Multiplexer *self, Client *client, int group, PyObject *replies, Py_ssize_t first,
                         int64_t count) {
    int64_t size = client->reply_bytes, waiting = 0;
    for (int64_t i = 0; i < count; i++) {
        PyObject *reply = PyList_GetItem(replies, first + i);
        if (!PyBytes_CheckExact(reply)) return false;
        size += PyBytes_Size(reply);
    }
    for (int64_t i = 0; i < client->count; i++) waiting += waits_for(&client->inflight[i], group);
    if (size > self->reply_bytes_max || waiting != count || client->inflight == NULL) return false;
    for (int64_t i = 0; i < client->count; i++)
        if (waits_for(&client->inflight[i], group))
            client->inflight[i].reply = Py_NewRef(PyList_GetItem(replies, first++));
    client->reply_bytes = size;
    assert(count <= client->unanswered && client->unanswered <= client->count);
    client->unanswered -= count;
    return true;
}

/* Copy the replies of a complete pipeline to `output`; return their size. */
static Py_ssize_t join_replies(const Client *client, char *output) {
    Py_ssize_t size = 0;
    for (int64_t i = 0; i < client->count; i++) {
        char *bytes;
        Py_ssize_t length;
        PyBytes_AsStringAndSize(client->inflight[i].reply, &bytes, &length);
        memcpy(output + size, bytes, (size_t)length);
        size += length;
    }
    return size;
}

/* Send the output and return the bytes sent.  A socket error gives 0, so that Python retries and handles it. */
static Py_ssize_t send_output(const Multiplexer *self, const Client *client, int fd, Py_ssize_t size) {
    if (client->send == NULL) {
        Py_ssize_t sent = send(fd, self->output, (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
        return sent < 0 ? 0 : sent;
    }
    PyObject *count = PyObject_CallFunction(client->send, "y#", self->output, size);
    Py_ssize_t sent = count == NULL ? -1 : PyLong_AsSsize_t(count);
    Py_XDECREF(count);
    if (!PyErr_Occurred()) return sent < 0 ? 0 : sent;
    if (!PyErr_ExceptionMatches(PyExc_OSError)) return -1;
    PyErr_Clear();
    return 0;
}

/* The result of `Multiplexer.reply`. */
typedef struct {
    Py_ssize_t answered, sent_bytes;
    PyObject *left, *readable;
} Replied;

/* Send a client the replies to its pipeline. */
static int answer(Multiplexer *self, Client *client, int fd, Py_ssize_t position, Replied *replied) {
    assert(client->inflight != NULL && client->unanswered == 0);
    Py_ssize_t size = join_replies(client, self->output);
    assert(size == client->reply_bytes);
    client_end_pipeline(client);
    Py_ssize_t sent = send_output(self, client, fd, size);
    if (sent < 0) return -1;
    replied->answered++;
    replied->sent_bytes += sent;
    if (sent < size) return append_new(replied->left, Py_BuildValue("ny#", position, self->output + sent, size - sent));
    return client->readable ? append_new(replied->readable, PyLong_FromLong(fd)) : 0;
}

PyObject *multiplexer_reply(Multiplexer *self, PyObject *args) {
    int group;
    const char *members;
    Py_ssize_t members_size;
    PyObject *replies;
    if (!PyArg_ParseTuple(args, "iy#O!", &group, &members, &members_size, &PyList_Type, &replies)) return NULL;
    Py_ssize_t member_count = members_size / (Py_ssize_t)sizeof(Member);
    if (!counts_add_up(members, member_count, PyList_Size(replies)))
        return PyErr_Format(PyExc_ValueError, "the replies are not those of the bundle");

    Replied replied = {.left = PyList_New(0), .readable = PyList_New(0)};
    int result = replied.left != NULL && replied.readable != NULL ? 0 : -1;
    for (Py_ssize_t position = 0, first = 0; result == 0 && position < member_count; position++) {
        Member member = member_at(members, position);
        Client *client = client_at(self, member.fd);
        if (client == NULL || client->number != member.number ||
            !keep_replies(self, client, group, replies, first, member.count))
            result = append_new(replied.left, Py_BuildValue("nO", position, Py_None));
        else if (client->unanswered == 0)
            result = answer(self, client, (int)member.fd, position, &replied);
        first += member.count;
    }
    if (result < 0) Py_CLEAR(replied.left);
    return Py_BuildValue("nnNN", replied.answered, replied.sent_bytes, replied.left, replied.readable);
}
