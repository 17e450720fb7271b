/* See geo.h.  The operations and their order match the Python implementation, so the results are identical. */
#include "geo.h"

#include <math.h>
#include <stdint.h>

/* Format */ static const double PI = 3.141592653589793;
/* Format */ static const double EARTH_RADIUS_M = 6372797.560856;
/* Format */ static const double LONGITUDE_MAX = 180.0, LATITUDE_MAX = 85.05112878;
/* Format */ static const double CELLS = 1 << 26;

static double radians(double degrees) { return degrees * (PI / 180.0); }

/* Return every other bit of a number. */
static uint32_t gather(uint64_t number) {
    number &= UINT64_C(0x5555555555555555);
    number = (number | number >> 1) & UINT64_C(0x3333333333333333);
    number = (number | number >> 2) & UINT64_C(0x0F0F0F0F0F0F0F0F);
    number = (number | number >> 4) & UINT64_C(0x00FF00FF00FF00FF);
    number = (number | number >> 8) & UINT64_C(0x0000FFFF0000FFFF);
    return (uint32_t)(number | number >> 16);
}

/* Return the center of a cell in degrees. */
static double center(uint32_t cell, double maximum) {
    double low = -maximum + cell / CELLS * (2 * maximum);
    double high = -maximum + ((double)cell + 1) / CELLS * (2 * maximum);
    double middle = (low + high) / 2;
    return middle > maximum ? maximum : middle < -maximum ? -maximum : middle;
}

static double latitude_distance(double first, double second) {
    return EARTH_RADIUS_M * fabs(radians(second) - radians(first));
}

static double distance(double longitude, double latitude, double other_longitude, double other_latitude) {
    double v = sin((radians(other_longitude) - radians(longitude)) / 2);
    if (v == 0.0) return latitude_distance(latitude, other_latitude);
    double first = radians(latitude), second = radians(other_latitude);
    double u = sin((second - first) / 2);
    return 2.0 * EARTH_RADIUS_M * asin(sqrt(u * u + cos(first) * cos(second) * v * v));
}

static double distance_inside(const redraft_shape *shape, double longitude, double latitude) {
    if (shape->width != 0 || shape->height != 0) {
        if (latitude_distance(latitude, shape->latitude) > shape->height / 2) return -1;
        if (distance(longitude, latitude, shape->longitude, latitude) > shape->width / 2) return -1;
        double found = distance(shape->longitude, shape->latitude, longitude, latitude);
        return isnan(found) ? -1 : found; /* At the antipode, rounding can push the sine above 1. */
    }
    double found = distance(shape->longitude, shape->latitude, longitude, latitude);
    return found <= shape->radius ? found : -1;
}

void redraft_geo_distances(const redraft_shape *shape, double *scores, size_t count) {
    for (size_t i = 0; i < count; i++) {
        uint64_t bits = (uint64_t)scores[i];
        scores[i] = distance_inside(shape, center(gather(bits >> 1), LONGITUDE_MAX), center(gather(bits), LATITUDE_MAX));
    }
}

void redraft_geo_positions(double *scores, double *latitudes, size_t count) {
    for (size_t i = 0; i < count; i++) {
        uint64_t bits = (uint64_t)scores[i];
        scores[i] = center(gather(bits >> 1), LONGITUDE_MAX);
        latitudes[i] = center(gather(bits), LATITUDE_MAX);
    }
}
