/* Makes the text of an audit safe to show. */
#include "common/status/audit.h"

#include "common/status/warnings.h"

void dl_audit_make_plain(struct dl_audit *audit)
{
    dl_text_make_plain(audit->summary, false);
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        dl_text_make_plain(audit->warnings[topic], false);
    }
}
