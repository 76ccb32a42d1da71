/* Follows the probes of another machine's relay (probe.h). */
#include "syncer/site/core/probe.h"

#define SECOND_NS INT64_C(1000000000)
#define RETRY_NS (5 * SECOND_NS)
#define TRIES 3u         /* One miss may be a lost packet or a busy machine, and a change of relay costs its cache. */
#define DOUBLINGS_MAX 7u /* A relay may pass the probe and yet not work, and each return to it costs a reconnect. */
#define FORGIVEN_NS (RETRY_NS << DOUBLINGS_MAX) /* Failures that lie further apart do not add up. */

void sy_probe_on_address(struct sy_probe *probe, bool has_relay)
{
    *probe = (struct sy_probe){
        .number = probe->number + 1, .choice = has_relay ? SY_PROBE_UNDECIDED : 0, .is_new = has_relay};
}

void sy_probe_on_result(struct sy_probe *probe, int64_t now_ns, uint64_t number, bool has_passed)
{
    if (number != probe->number) {
        return;
    }
    probe->is_new = false;
    probe->choice = has_passed ? number : SY_PROBE_UNDECIDED;
    probe->passed_ns = has_passed ? now_ns : probe->passed_ns;
    probe->misses = has_passed ? 0 : probe->misses + (probe->misses < TRIES);
    probe->due_ns = now_ns + (probe->misses < TRIES ? SECOND_NS : RETRY_NS);
}

void sy_probe_on_failure(struct sy_probe *probe, int64_t now_ns, uint64_t choice)
{
    if (probe->choice != choice) {
        return;
    }
    probe->failures = now_ns - probe->passed_ns < FORGIVEN_NS ? probe->failures : 0;
    probe->choice = SY_PROBE_UNDECIDED;
    probe->due_ns = now_ns + (RETRY_NS << probe->failures);
    probe->failures += probe->failures < DOUBLINGS_MAX;
}

bool sy_probe_is_failing(const struct sy_probe *probe)
{
    return probe->choice == SY_PROBE_UNDECIDED && (probe->misses >= TRIES || probe->failures >= TRIES);
}
