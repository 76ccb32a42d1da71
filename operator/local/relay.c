/* `diloco join`: runs the relay through which the learners of this machine share their updates. */
#include "operator/local/relay.h"

#include "common/clock.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "syncer/site/relay.h"

#define DRAIN_NS (2 * DL_NS_PER_SECOND)
#define MEMORY_SHARE 4 /* The learners have not taken their memory yet. */

void op_relay_start(struct op_supervisor *s)
{
    const struct op_join *join = s->options->join;
    if (join == NULL || join->learners < 2 || getenv(DL_ENV_RELAY) != NULL) {
        return;
    }
    char ca[OP_PATH_MAX];
    struct dl_err err = {.text = "no memory for the site's relay"};
    DL_AUTO_FREE char *endpoints = dl_invitation_endpoints(&join->invitation);
    op_rundir_path(&s->dir, OP_SITE_CA_FILE, ca);
    const struct sy_site_relay_options options = {.listen = "127.0.0.1:0",
                                                  .is_plain = true,
                                                  .endpoints = endpoints,
                                                  .token = join->invitation.token,
                                                  .ca_file = join->invitation.ca != NULL ? ca : NULL,
                                                  .cache_bytes_max = dl_machine_memory() / MEMORY_SHARE};
    if (endpoints == NULL || sy_site_relay_start(&options, &s->relay->site, &err) != DL_OK) {
        op_events_add(&s->events, s->now_ns, "warning", "", "learners connect directly: %s", err.text);
    }
}

void op_relay_turn(struct op_supervisor *s)
{
    struct dl_err err;
    if (s->relay->site != NULL && sy_site_relay_take_failure(s->relay->site, &err)) {
        op_events_add(&s->events, s->now_ns, "warning", "", "the relay has closed a connection: %s", err.text);
    }
}

void op_relay_stop(struct op_supervisor *s)
{
    sy_site_relay_stop(dl_take(s->relay->site), DRAIN_NS);
}
