#include "crc64.h"

/* The polynomial 0xad93d23594c935a9 with its bits reversed. */
/* Format */
#define POLYNOMIAL UINT64_C(0x95ac9329ac4bc9b5)

/* `tables[n]` has the CRC of each byte followed by n zeros, so that eight lookups can run side by side. */
static uint64_t tables[8][256];

/* Fill the CRC tables when the extension is loaded, so that threads only ever read them. */
__attribute__((constructor)) static void fill_tables(void) {
    for (int byte = 0; byte < 256; byte++) {
        uint64_t entry = (uint64_t)byte;
        for (int bit = 0; bit < 8; bit++) entry = entry >> 1 ^ (entry & 1 ? POLYNOMIAL : 0);
        tables[0][byte] = entry;
    }
    for (int zeros = 1; zeros < 8; zeros++) {
        for (int byte = 0; byte < 256; byte++) {
            uint64_t shorter = tables[zeros - 1][byte];
            tables[zeros][byte] = tables[0][shorter & 0xff] ^ shorter >> 8;
        }
    }
}

uint64_t redraft_crc64(const uint8_t *data, size_t length, uint64_t crc) {
    for (; length >= 8; data += 8, length -= 8) {
        uint64_t next = 0;
        for (int i = 0; i < 8; i++) next ^= tables[7 - i][(crc >> 8 * i ^ data[i]) & 0xff];
        crc = next;
    }
    for (size_t i = 0; i < length; i++) crc = tables[0][(crc ^ data[i]) & 0xff] ^ crc >> 8;
    return crc;
}
