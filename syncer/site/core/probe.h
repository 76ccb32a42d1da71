/* sy_probe: decides whether a machine passes its learners on to another machine's relay, when it probes that relay,
 * and when it reports it to the job as failing (common/relay_offer.h).
 *
 * Pure. All zeros at first, which means that there is no other relay. */
#ifndef DL_SYNCER_SITE_CORE_PROBE_H
#define DL_SYNCER_SITE_CORE_PROBE_H

#include <stdbool.h>
#include <stdint.h>

#define SY_PROBE_UNDECIDED UINT64_MAX

struct sy_probe {
    uint64_t number; /* Grows with every address. */
    /* Where connections belong: 0 for the job, or `number`. While it is undecided, those that work stay. */
    uint64_t choice;
    uint32_t misses;   /* Probes in a row that have failed. */
    uint32_t failures; /* Connections that have failed although the probe had passed. */
    int64_t due_ns;    /* The next probe, while the choice is undecided. */
    int64_t passed_ns;
    bool is_new; /* The address has not been probed yet. */
};

void sy_probe_on_address(struct sy_probe *probe, bool has_relay);
/* The result of a probe that began while `number` was current. */
void sy_probe_on_result(struct sy_probe *probe, int64_t now_ns, uint64_t number, bool has_passed);
/* A connection that was made for `choice` has reached the job, but not that relay. */
void sy_probe_on_failure(struct sy_probe *probe, int64_t now_ns, uint64_t choice);
bool sy_probe_is_failing(const struct sy_probe *probe); /* The job should name another relay. */

#endif
