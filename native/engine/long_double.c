#include "long_double.h"

#ifdef __SIZEOF_INT128__

__extension__ typedef unsigned __int128 wide;

/* With these limits nothing overflows: numbers are below 2^60, and their exponents above -128. */
/* Local */ enum { WHOLE_DIGITS_MAX = 18, FRACTION_DIGITS_MAX = 19, SHIFT_MAX = 60 };
/* Format */ static const uint64_t UNITS = 100000000000000000; /* A result has up to 17 decimals. */

/* The mantissa has 64 bits, or is 0 or 2^64. */
typedef struct {
    bool is_negative;
    wide mantissa;
    int exponent;
} long_double;

/* Round to the nearest number, and break ties toward an even mantissa. */
static wide rounded(wide quotient, wide rest, wide divisor) {
    return quotient + (2 * rest > divisor || (2 * rest == divisor && quotient & 1));
}

static wide shifted(wide number, int bits) {
    return rounded(number >> bits, number & (((wide)1 << bits) - 1), (wide)1 << bits);
}

/* Return the number of digits. */
static size_t take_digits(slice *rest, wide *number) {
    size_t count = 0;
    for (*number = 0; count < rest->size && rest->data[count] >= '0' && rest->data[count] <= '9'; count++) {
        *number = *number * 10 + (unsigned)(rest->data[count] - '0');
    }
    *rest = skip(*rest, count);
    return count;
}

static bool parse(slice text, long_double *number) {
    *number = (long_double){.is_negative = text.size && text.data[0] == '-'};
    text = skip(text, number->is_negative);
    wide whole, rest = 0, divisor = 1;
    size_t digits = take_digits(&text, &whole);
    if (!digits || digits > WHOLE_DIGITS_MAX) return false;
    if (text.size && text.data[0] == '.') {
        text = skip(text, 1);
        if ((digits = take_digits(&text, &rest)) > FRACTION_DIGITS_MAX) return false;
        while (digits--) divisor *= 10;
    }
    for (; (whole || rest) && !(whole >> 63); number->exponent--) { /* This is long division. */
        rest *= 2;
        whole = 2 * whole + (rest >= divisor);
        if (rest >= divisor) rest -= divisor;
    }
    number->mantissa = rounded(whole, rest, divisor);
    return !text.size;
}

static bool add(long_double a, long_double b, long_double *sum) {
    if (a.exponent < b.exponent) return add(b, a, sum);
    *sum = b;
    if (!a.mantissa) return true; /* Zero has the highest exponent. */
    if (a.exponent - b.exponent > SHIFT_MAX) return false;
    wide larger = a.mantissa << (a.exponent - b.exponent);
    if (larger >= b.mantissa) sum->is_negative = a.is_negative;
    if (a.is_negative == b.is_negative) sum->mantissa += larger;
    else sum->mantissa = larger >= b.mantissa ? larger - b.mantissa : b.mantissa - larger;
    int excess = sum->mantissa >> 64 ? 64 - __builtin_clzll((uint64_t)(sum->mantissa >> 64)) : 0;
    sum->mantissa = shifted(sum->mantissa, excess);
    sum->exponent += excess;
    return true;
}

static slice format(long_double number, char room[SUM_BYTES_MAX]) {
    char digits[DECIMAL_BYTES_MAX];
    wide units = shifted(number.mantissa * UNITS, -number.exponent);
    slice whole = format_integer(digits, (int64_t)(units / UNITS));
    size_t size = 0;
    if (number.is_negative && units) room[size++] = '-';
    memcpy(room + size, whole.data, whole.size);
    size += whole.size;
    uint64_t fraction = (uint64_t)(units % UNITS);
    if (fraction) room[size++] = '.';
    for (uint64_t place = UNITS / 10; fraction; fraction %= place, place /= 10) {
        room[size++] = (char)('0' + fraction / place);
    }
    return (slice){room, size};
}

bool add_decimals(slice left, slice right, char room[SUM_BYTES_MAX], slice *sum) {
    long_double a, b, total;
    if (!parse(left, &a) || !parse(right, &b) || !add(a, b, &total)) return false;
    *sum = format(total, room);
    return true;
}

#else

bool add_decimals(slice left, slice right, char room[SUM_BYTES_MAX], slice *sum) {
    (void)left, (void)right, (void)room, (void)sum;
    return false;
}

#endif
