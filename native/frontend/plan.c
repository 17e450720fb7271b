/* Splits a client's pipeline into steps.  Specification: tests/accel/pipeline_model.py.
 *
 * The scanner has already validated the requests.  The planning functions return 1 if they accept a command,
 * 0 to leave the whole pipeline to Python, and -1 on an exception.
 */
#include "multiplexer.h"

#include "../glob.h"

typedef struct {
    const char *bytes;
    size_t size;
} Word;

/* One command found by the scanner. */
typedef struct {
    int role, id, slot, group;
    bool write;
    int64_t argc;
    size_t begin, end;
} Command;

typedef struct {
    Multiplexer *self;
    const Client *client;
    Turn *turn;
    Plan *plan;
    int group; /* The group of the latest step that is not local, or 0. */
    int group_changes;
    bool in_transaction;
    bool needs_joining, forbids_joining, has_writes;
    bool forbids_pops;
    Step first_pop; /* Empty if that pop follows a write. */
    struct {
        size_t begin;
        int64_t first_step, count;
        int group, slot;
        bool write;
    } transaction;
} Planner;

/* ---- words ---- */

static int64_t take_number(const char **at) {
    const char *digit = *at + 1;
    bool is_negative = *digit == '-';
    int64_t number = 0;
    for (digit += is_negative; *digit != '\r'; digit++) number = number * 10 + (*digit - '0');
    *at = digit + 2;
    return is_negative ? -number : number;
}

static Word take_word(const char **at) {
    assert(**at == '$');
    size_t size = (size_t)take_number(at);
    Word word = {*at, size};
    *at += size + 2;
    return word;
}

static const char *first_word(const Planner *planner, const Command *command) {
    const char *at = planner->self->input + command->begin;
    while (take_number(&at) <= 0) continue; /* Skip empty requests. */
    return at;
}

static bool is_for_group(const Command *command) {
    return command->role == PLAIN || command->role == CONTAINER || command->role >= WATCH;
}

/* Return the positions that ACL patterns apply to: a command's keys, or a local command's first argument. */
static Row names_of(const Planner *planner, const Command *command) {
    Row row = is_for_group(command) ? planner->self->rows[command->id] : (Row){.first_key = 1, .last_key = 1, .step = 1};
    if (row.last_key < 0) row.last_key += (int)command->argc;
    if (row.last_key >= command->argc) row.last_key = (int)command->argc - 1;
    return row;
}

static bool is_name(const Row *names, int64_t position) {
    return position >= names->first_key && position <= names->last_key && (position - names->first_key) % names->step == 0;
}

static int append_line(Buffer *buffer, char type, size_t number) {
    char line[24], *end = line + sizeof line, *at = end - 2;
    memcpy(at, "\r\n", 2);
    do *--at = (char)('0' + number % 10);
    while (number /= 10);
    *--at = type;
    return buffer_append(buffer, at, (size_t)(end - at));
}

static int append_word(Buffer *buffer, Word prefix, Word word) {
    bool failed = append_line(buffer, '$', prefix.size + word.size) < 0 ||
                  buffer_append(buffer, prefix.bytes, prefix.size) < 0 ||
                  buffer_append(buffer, word.bytes, word.size) < 0 || buffer_append(buffer, "\r\n", 2) < 0;
    return failed ? -1 : 0;
}

static int append_number(Buffer *buffer, size_t number) {
    char digits[20], *end = digits + sizeof digits, *at = end;
    do *--at = (char)('0' + number % 10);
    while (number /= 10);
    return append_word(buffer, (Word){0}, (Word){at, (size_t)(end - at)});
}

/* Append a command, with the prefix of the client's database before each key. */
static int append_request(const Planner *planner, const Command *command, Buffer *buffer) {
    Word prefix = {planner->client->prefix.buf, (size_t)planner->client->prefix.len};
    if (!prefix.size || !is_for_group(command))
        return buffer_append(buffer, planner->self->input + command->begin, command->end - command->begin);
    Row keys = names_of(planner, command);
    const char *at = first_word(planner, command);
    int result = append_line(buffer, '*', (size_t)command->argc);
    for (int64_t i = 0; result == 0 && i < command->argc; i++)
        result = append_word(buffer, is_name(&keys, i) ? prefix : (Word){0}, take_word(&at));
    return result;
}

/* ---- what a client may do ---- */

static int matches_one(PyObject *patterns, Word name) {
    Py_ssize_t count = PyTuple_Size(patterns);
    for (Py_ssize_t i = 0; i < count; i++) {
        char *pattern;
        Py_ssize_t size;
        if (PyBytes_AsStringAndSize(PyTuple_GetItem(patterns, i), &pattern, &size) < 0) return -1;
        uint32_t name_size = (uint32_t)name.size;
        uint8_t matches;
        redraft_glob_texts((uint8_t *)pattern, (size_t)size, (const uint8_t *)name.bytes, &name_size, 1, &matches);
        if (matches) return 1;
    }
    return count < 0 ? -1 : 0;
}

/* Return whether every key matches one of the patterns.  If `patterns` is NULL, check instead that no key
 * starts with a reserved database prefix.
 */
static int has_allowed_names(const Planner *planner, const Command *command, PyObject *patterns) {
    Row names = names_of(planner, command);
    const char *at = first_word(planner, command);
    for (int64_t i = 0; i <= names.last_key; i++) {
        Word word = take_word(&at);
        if (!is_name(&names, i)) continue;
        int allowed = patterns != NULL ? matches_one(patterns, word) : !has_database_prefix(word.bytes, word.size);
        if (allowed <= 0) return allowed;
    }
    return 1;
}

static int is_permitted(const Planner *planner, const Command *command) {
    if (is_for_group(command) && !has_allowed_names(planner, command, NULL)) return 0;
    if (planner->client->permits == NULL) return 1;
    PyObject *alternatives = PyTuple_GetItem(planner->client->permits, command->id);
    Py_ssize_t count = PyTuple_Size(alternatives);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *patterns = PyTuple_GetItem(alternatives, i);
        int allowed = patterns == Py_None ? 1 : has_allowed_names(planner, command, patterns);
        if (allowed != 0) return allowed;
    }
    return count < 0 ? -1 : 0;
}

static int has_room(Turn *turn, int group) {
    int *known = &turn->groups_with_room[(size_t)group % (sizeof turn->groups_with_room / sizeof(int))];
    if (group == JOINED || *known == group) return 1;
    PyObject *answer = PyObject_CallFunction(turn->is_over_memory, "i", group);
    int result = answer == NULL ? -1 : PyObject_Not(answer);
    Py_XDECREF(answer);
    if (result > 0) *known = group;
    return result;
}

/* ---- steps ---- */

static bool has_afterwards(const Plan *plan) { return plan->afterwards_end > plan->afterwards; }

static int add_answered(Plan *plan, PyObject *reply) {
    plan->steps[plan->count++] = (Step){.group = ANSWERED, .reply = reply};
    return 1;
}

/* Add a step whose request runs from `step.offset` to the end of the plan's data. */
static int add_step(Planner *planner, Step step) {
    Plan *plan = planner->plan;
    assert(!planner->in_transaction && step.offset < plan->data.size);
    step.size = plan->data.size - step.offset;
    plan->steps[plan->count++] = step;
    if (step.group == LOCAL) return 1;
    planner->group_changes += planner->group && planner->group != step.group;
    planner->group = step.group;
    return 1;
}

static int add_request(Planner *planner, const Command *command, int group) {
    Step step = {.group = group, .write = is_for_group(command) && command->write, .offset = planner->plan->data.size};
    return append_request(planner, command, &planner->plan->data) < 0 ? -1 : add_step(planner, step);
}

static int plan_plain(Planner *planner, const Command *command) {
    const Client *client = planner->client;
    bool is_divided = command->group == SEVERAL && command->role == DIVISIBLE &&
                      (command->argc - 1) % planner->self->rows[command->id].step == 0;
    int group = is_divided ? JOINED : command->group;
    if (group <= 0 || (command->write && client->reads_only) || has_afterwards(planner->plan)) return 0;
    planner->needs_joining |= is_divided;
    planner->forbids_joining |= command->role != JOINABLE && command->role != DIVISIBLE;
    planner->has_writes |= command->write;
    if (!planner->in_transaction) return add_request(planner, command, group);
    if (planner->transaction.count && client->one_slot && command->slot != planner->transaction.slot) return 0;
    planner->needs_joining |= planner->transaction.count && group != planner->transaction.group;
    if (append_request(planner, command, &planner->plan->queued) < 0) return -1;
    planner->transaction.count++;
    planner->transaction.group = group;
    planner->transaction.slot = command->slot;
    planner->transaction.write |= command->write;
    add_answered(planner->plan, planner->self->queued);
    return has_room(planner->turn, group);
}

static int plan_pop(Planner *planner, Command command) {
    Plan *plan = planner->plan;
    bool follows_write = planner->has_writes;
    command.write = plan->has_pops = true;
    int result = plan_plain(planner, &command);
    if (result > 0 && !follows_write) planner->first_pop = plan->steps[plan->count - 1];
    return result;
}

/* The commands after a pop may have to wait, so they must all be in the same request. */
static int accept_pops(const Planner *planner) {
    PyObject *may_pop = planner->turn->may_pop;
    if (planner->forbids_pops || planner->group_changes || may_pop == Py_None) return 0;
    const char *request = planner->plan->data.bytes + planner->first_pop.offset;
    PyObject *answer = PyObject_CallFunction(may_pop, "iy#", planner->group, request, (Py_ssize_t)planner->first_pop.size);
    int result = answer == NULL ? -1 : PyObject_IsTrue(answer);
    Py_XDECREF(answer);
    return result;
}

static int plan_local(Planner *planner, const Command *command) {
    Plan *plan = planner->plan;
    if (planner->in_transaction)
        add_answered(plan, planner->self->queued);
    else if (!has_afterwards(plan) && (command->role == EARLY || !planner->group))
        return add_request(planner, command, LOCAL);
    else if (plan->steps[plan->count - 1].group == LOCAL)
        return 0;
    if (!has_afterwards(plan)) plan->afterwards = command->begin;
    plan->afterwards_end = command->end;
    return 1;
}

static int plan_watch(Planner *planner, const Command *command) {
    const Client *client = planner->client;
    if (command->begin || (client->watch_words && client->watch_group != command->group)) return 0;
    planner->plan->afterwards_role = WATCH;
    return plan_plain(planner, command);
}

static int plan_multi(Planner *planner, const Command *command) {
    if (planner->in_transaction || has_afterwards(planner->plan)) return 0;
    planner->in_transaction = true;
    memset(&planner->transaction, 0, sizeof planner->transaction);
    planner->transaction.begin = command->begin;
    planner->transaction.first_step = planner->plan->count;
    planner->plan->queued.size = 0;
    return add_answered(planner->plan, planner->self->ok);
}

static int plan_exec(Planner *planner) {
    static const char NAME_AND_SEGMENTS[] = "$4\r\nEXEC\r\n$1\r\n1\r\n";
    enum { EXEC_WORDS = 5 };
    const Client *client = planner->client;
    Plan *plan = planner->plan;
    size_t watch_words = plan->ends_watch ? 0 : (size_t)client->watch_words;
    if (!planner->in_transaction || !planner->transaction.count) return 0;
    if (watch_words && client->watch_group != planner->transaction.group) return 0;
    planner->in_transaction = false;
    plan->ends_watch |= watch_words > 0;
    if (has_afterwards(plan)) plan->afterwards_role = EXEC;
    Buffer *data = &plan->data;
    Step step = {planner->transaction.group, planner->transaction.write, .is_transaction = true, .offset = data->size};
    bool failed = append_line(data, '*', EXEC_WORDS + watch_words) < 0 ||
                  buffer_append(data, NAME_AND_SEGMENTS, sizeof NAME_AND_SEGMENTS - 1) < 0 ||
                  append_number(data, (size_t)planner->transaction.count) < 0 ||
                  append_number(data, (size_t)client->proto) < 0 ||
                  append_word(data, (Word){0}, (Word){plan->queued.bytes, plan->queued.size}) < 0 ||
                  buffer_append(data, client->watch.buf, watch_words ? (size_t)client->watch.len : 0) < 0;
    return failed ? -1 : add_step(planner, step);
}

static int plan_command(Planner *planner, const Command *command, bool is_slow, bool is_last) {
    planner->forbids_pops |= command->role != PLAIN && command->role < JOINABLE;
    switch (command->role) {
    case POP: return plan_pop(planner, *command);
    case MULTI: return plan_multi(planner, command);
    case EXEC: return plan_exec(planner);
    case WATCH: return plan_watch(planner, command);
    case EARLY:
    case LATE: return plan_local(planner, command);
    case CONTAINER: return is_slow || is_last || planner->in_transaction ? 0 : plan_plain(planner, command);
    case JOINABLE:
    case DIVISIBLE:
    case PLAIN: return is_slow ? 0 : plan_plain(planner, command);
    default: return 0;
    }
}

/* Combine all group steps into one cross-group transaction, which keeps their order whatever keys they share. */
static int join_steps(const Planner *planner) {
    Plan *plan = planner->plan;
    if (planner->forbids_joining || planner->client->watch_words) return 0;
    if (plan->afterwards_role == EXEC) return 0; /* A divided transaction has no position for its messages. */
    for (Step *step = plan->steps; step < plan->steps + plan->count; step++)
        if (step->group < LOCAL) step->group = JOINED;
    return planner->client->may_join;
}

int multiplexer_plan(Multiplexer *self, const Client *client, Turn *turn, int64_t count) {
    Plan *plan = &self->plan;
    *plan = (Plan){.steps = plan->steps, .data = plan->data, .queued = plan->queued, .afterwards_role = LATE};
    plan->data.size = 0;
    Planner planner = {.self = self, .client = client, .turn = turn, .plan = plan};
    for (int64_t i = 0; i < count && plan->afterwards_role != WATCH; i++) {
        const int64_t *found = self->commands + i * COMMAND_STRIDE;
        int id = (int)found[COMMAND_ID];
        if (id < 0 || plan->afterwards_role == EXEC) return 0;
        Command command = {turn->roles[id], id, (int)found[COMMAND_SLOT], (int)found[COMMAND_GROUP],
                           found[COMMAND_KIND] == KIND_WRITE, found[COMMAND_ARGC], plan->end,
                           (size_t)found[COMMAND_END]};
        assert(command.begin < command.end && plan->count <= i);
        plan->end = command.end;
        plan->last_command = id;
        if (command.role == SCRIPT) return count == 1 ? add_request(&planner, &command, SCRIPTS) : 0;
        int arity = self->rows[id].arity;
        if (arity >= 0 ? command.argc != arity : command.argc < -arity) return 0;
        int result = plan_command(&planner, &command, found[COMMAND_KIND] == KIND_SLOW, i == count - 1);
        if (result > 0) result = is_permitted(&planner, &command);
        if (result <= 0) return result;
    }
    if (plan->has_pops) return accept_pops(&planner);
    if (planner.in_transaction) {
        plan->unfinished = planner.transaction.begin;
        plan->unfinished_end = plan->end;
        plan->unfinished_count = plan->count - planner.transaction.first_step;
        assert(plan->unfinished_count > planner.transaction.count);
        plan->afterwards = plan->afterwards_end = 0;
    }
    bool is_ordered = turn->is_ordered && client->may_join;
    if (planner.needs_joining || (is_ordered && planner.group_changes)) return join_steps(&planner);
    return !(planner.group_changes && has_afterwards(plan));
}
