/* Writes figures for files of results. */
#include "cli/view/measure.h"

void op_measure_put(struct dl_json_out *out, const char *name, double value, const char *unit, const char *ratio_to,
                    double ratio)
{
    dl_json_object_begin(out, NULL);
    dl_json_put_text(out, "name", name);
    dl_json_put_double(out, "value", value);
    dl_json_put_text(out, "unit", unit);
    if (ratio_to != NULL) {
        dl_json_put_text(out, "ratio_to", ratio_to);
        dl_json_put_double(out, "ratio", ratio);
    }
    dl_json_object_end(out);
}
