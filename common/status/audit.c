/* The lines that show a run's audit. */
#include "common/status/audit.h"

void dl_audit_print(const struct dl_audit *audit, const char *prefix, FILE *out)
{
    if (!audit->known) {
        return;
    }
    fprintf(out, "%saudit: %s\n", prefix, audit->summary);
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        if (audit->warnings[topic][0] != 0) {
            fprintf(out, "%swarning: %s\n", prefix, audit->warnings[topic]);
        }
    }
}

static void make_plain(char *text)
{
    for (; *text != 0; text++) {
        *text = (char)(*text >= ' ' && *text <= '~' ? *text : '?');
    }
}

void dl_audit_make_plain(struct dl_audit *audit)
{
    make_plain(audit->summary);
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        make_plain(audit->warnings[topic]);
    }
}
