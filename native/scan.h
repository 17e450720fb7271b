/* The request scanner finds the commands in a buffer of RESP requests, and the groups that own their keys.
 *
 * It implements Redis's request grammar, computes key slots, and looks up command names in a table that
 * Python fills.  Only that table is allocated or kept between calls, and Python makes the routing decisions.
 * redraft/accel/scan.py has the grammar, and tests/accel/scan_twin.py the twin.
 */
#ifndef REDRAFT_SCAN_H
#define REDRAFT_SCAN_H

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

/* Format */ enum { SCAN_SLOTS = 16384 };
/* Reported instead of a slot or group if a command has none, or several. */
/* Local */ enum { NO_KEY = -1, SEVERAL = -2 };
/* Local */ enum { KIND_SLOW = 0, KIND_WRITE = 2 };
/* The fields that a scan writes for each command, and the fields of its summary in `head`. */
/* Local */ enum { COMMAND_END, COMMAND_ID, COMMAND_KIND, COMMAND_SLOT, COMMAND_ARGC, COMMAND_GROUP, COMMAND_STRIDE };
/* Local */ enum {
    HEAD_CONSUMED, HEAD_STATUS, HEAD_NEEDED, HEAD_COUNT, HEAD_GROUP, HEAD_WRITES, HEAD_LAST_ID, HEAD_CURSOR, HEAD_LEFT,
    HEAD_FIELDS
};

/* cffi: begin */
typedef struct redraft_commands redraft_commands;

redraft_commands *redraft_commands_new(void);
void redraft_commands_free(redraft_commands *table);
int redraft_commands_add(redraft_commands *table, const char *name, int64_t size, int32_t kind, int32_t arity,
                         int32_t first_key, int32_t last_key, int32_t step);

void redraft_scan(const redraft_commands *table, const uint16_t *groups, int one_slot, int64_t bulk_max,
                  int64_t args_max, const char *data, int64_t start, int64_t size, int64_t *head, int64_t *out,
                  int64_t out_max);
void redraft_probe(int64_t bulk_max, const char *data, int64_t cursor, int64_t left, int64_t size,
                   int64_t *head);
int64_t redraft_scan_args(const redraft_commands *table, const char *data, int64_t size, int64_t *commands,
                          int64_t commands_max, int64_t *args, int64_t args_max, int64_t *args_count);
/* cffi: end */

/* The key prefix of databases other than 0, as defined in redraft/base/databases.py. */
#define DATABASE_MARK "\xff" "redraft"
/* Format */ enum { DATABASE_PREFIX_BYTES = 12 };

static inline bool has_database_prefix(const char *key, size_t size) {
    if (size < DATABASE_PREFIX_BYTES || memcmp(key, DATABASE_MARK, sizeof DATABASE_MARK - 1)) return false;
    uint32_t crc = 0;
    for (size_t i = 0; i < DATABASE_PREFIX_BYTES; i++) { /* CRC-16/XMODEM, without a table */
        uint32_t top = (crc >> 8) ^ (uint8_t)key[i];
        top ^= top >> 4;
        crc = ((crc << 8) ^ (top << 12) ^ (top << 5) ^ top) & 0xffff;
    }
    return crc == 0;
}

#endif
