/* Draws the loss over tokens as a chart of text for the report. */
#include "cli/view/report_chart.h"

#include <math.h>
#include <string.h>

#include "cli/view/render.h"
#include "common/mem.h"

struct scale {
    double low, high;   /* Range of the losses, widened a little. */
    double first, last; /* Range of the tokens. */
};

static struct scale scale_of(const struct op_view_point *points, uint32_t count)
{
    struct scale scale = {.low = INFINITY, .high = -INFINITY};
    for (uint32_t i = 0; i < count; i++) {
        scale.low = fmin(scale.low, points[i].loss);
        scale.high = fmax(scale.high, points[i].loss);
    }
    double margin = fmax((scale.high - scale.low) * 0.05, 1e-6);
    scale.low -= margin;
    scale.high += margin;
    scale.first = (double)points[0].tokens;
    scale.last = fmax((double)points[count - 1].tokens, scale.first + 1);
    return scale;
}

static double across(const struct scale *scale, const struct op_view_point *point)
{
    return fmin(1, fmax(0, ((double)point->tokens - scale->first) / (scale->last - scale->first)));
}

static double up(const struct scale *scale, const struct op_view_point *point)
{
    return (point->loss - scale->low) / (scale->high - scale->low);
}

void op_chart_text(FILE *out, const struct op_view_point *points, uint32_t count)
{
    enum { COLUMNS = 72, ROWS = 14 };
    char cells[ROWS][COLUMNS + 1];
    memset(cells, ' ', sizeof cells);
    struct scale scale = scale_of(points, count);
    for (uint32_t i = 0; i < count; i++) {
        int column = (int)lround(across(&scale, &points[i]) * (COLUMNS - 1));
        int row = ROWS - 1 - (int)lround(up(&scale, &points[i]) * (ROWS - 1));
        cells[row][column] = '*';
    }
    for (int row = 0; row < ROWS; row++) {
        double loss = scale.high - (scale.high - scale.low) * row / (ROWS - 1);
        fprintf(out, "%8.3f |%.*s\n", loss, COLUMNS, cells[row]);
    }
    char first[32], last[32];
    op_format_count(scale.first, first, sizeof first);
    op_format_count(scale.last, last, sizeof last);
    fprintf(out, "%8s +", "");
    for (int i = 0; i < COLUMNS; i++) {
        fputc('-', out);
    }
    fprintf(out, "\n%8s  %-10s%*s tokens\n", "", first, COLUMNS - 17, last);
}

/* --- SVG: colours, letters and axes are those of the dashboard, common/page/index.html --- */

enum { WIDTH = 760, HEIGHT = 320, LEFT = 52, RIGHT = 20, TOP = 48, BOTTOM = 30 };

static const char STYLE[] =
    "text{font:12px Inter,system-ui,sans-serif;fill:#5b6570}.title{font-size:15px;font-weight:650;fill:#15191e}"
    ".paper{fill:#fff}.grid{stroke:#e5e8ec}.axis{stroke:#c3cad3}"
    ".loss{stroke:#2f6fd8;stroke-width:2.25;stroke-linejoin:round;fill:none}"
    "@media(prefers-color-scheme:dark){text{fill:#9aa5b1}.title{fill:#e9ecf0}.paper{fill:#0f1317}.grid{stroke:#252c34}"
    ".axis{stroke:#46505c}.loss{stroke:#6aa2f7}}";

/* The smallest of 1, 2, 2.5 and 5 times a power of ten that cuts `range` into at most `parts`. */
static double round_step(double range, int parts)
{
    static const double factors[] = {1, 2, 2.5, 5, 10};
    double power = pow(10, floor(log10(range / parts)));
    size_t i = 0;
    while (i + 1 < DL_COUNT_OF(factors) && factors[i] * power * parts < range * 0.999) {
        i++;
    }
    return factors[i] * power;
}

/* How many decimals tell the multiples of a step apart; at least one. */
static int digits_of(double step)
{
    int digits = 1;
    for (double scaled = step * 10; digits < 6 && fabs(scaled - round(scaled)) > 1e-6; scaled *= 10) {
        digits++;
    }
    return digits;
}

static double x_of(double share)
{
    return LEFT + (WIDTH - LEFT - RIGHT) * share;
}

static double y_of(double share)
{
    return HEIGHT - BOTTOM - (HEIGHT - TOP - BOTTOM) * share;
}

static void write_axes(FILE *out, const struct scale *scale)
{
    static const char *const units[] = {"", " k", " M", " G", " T", " P"};
    double range = scale->high - scale->low, step = round_step(range, 5);
    int digits = digits_of(step);
    for (double n = ceil(scale->low / step); n * step <= scale->high; n++) {
        double y = y_of((n * step - scale->low) / range);
        fprintf(out,
                "<path class=\"grid\" d=\"M%d %.1fH%d\"/><text x=\"%d\" y=\"%.1f\" text-anchor=\"end\">%.*f</text>\n",
                LEFT, y, WIDTH - RIGHT, LEFT - 8, y + 4, digits, n * step);
    }
    fprintf(out, "<path class=\"axis\" d=\"M%d %dH%d\"/>\n", LEFT, HEIGHT - BOTTOM, WIDTH - RIGHT);
    range = scale->last - scale->first;
    step = round_step(range, 6);
    for (double n = ceil(scale->first / step); n * step <= scale->last; n++) {
        double tokens = n * step, x = x_of((tokens - scale->first) / range);
        size_t unit = 0;
        while (tokens >= 1000 && unit + 1 < DL_COUNT_OF(units)) {
            tokens /= 1000;
            unit++;
        }
        fprintf(out,
                "<path class=\"axis\" d=\"M%.1f %dv4\"/><text x=\"%.1f\" y=\"%d\" text-anchor=\"middle\">%g%s</text>\n",
                x, HEIGHT - BOTTOM, x, HEIGHT - BOTTOM + 18, tokens, units[unit]);
    }
}

void op_chart_svg(FILE *out, const struct op_view_point *points, uint32_t count)
{
    struct scale scale = scale_of(points, count);
    fprintf(out,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d "
            "%d\">\n<style>%s</style>\n"
            "<rect class=\"paper\" width=\"%d\" height=\"%d\"/>\n<text class=\"title\" x=\"8\" y=\"22\">Validation "
            "loss</text>"
            "<text x=\"%d\" y=\"22\" text-anchor=\"end\">over the tokens that all learners trained</text>\n",
            WIDTH, HEIGHT, WIDTH, HEIGHT, STYLE, WIDTH, HEIGHT, WIDTH - RIGHT);
    write_axes(out, &scale);
    fprintf(out, "<polyline class=\"loss\" points=\"");
    for (uint32_t i = 0; i < count; i++) {
        fprintf(out, "%.1f,%.1f ", x_of(across(&scale, &points[i])), y_of(up(&scale, &points[i])));
    }
    fprintf(out, "\"/>\n</svg>\n");
}
