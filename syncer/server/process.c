/* Small queries and counters on the state of the process. */
#include "syncer/server/process.h"

#include "common/os/machine.h"

uint32_t sy_server_threads(const struct sy_server_options *options)
{
    return options->threads != 0 ? options->threads : dl_machine_processors();
}

bool sy_has_weights(const struct sy_server *server)
{
    for (uint32_t i = 0; i < server->fragment_count; i++) {
        if (server->fragments[i].frames == NULL) {
            return false;
        }
    }
    return true;
}

struct sy_conn *sy_conn_of_member(struct sy_server *server, uint32_t member)
{
    return member < server->members_max ? server->member_conns[member] : NULL;
}

void sy_count_traffic(struct sy_conn *conn, struct sy_traffic more)
{
    struct sy_server *server = conn->server;
    conn->bytes_out += more.bytes_out;
    server->counters.bytes_in += more.bytes_in;
    server->counters.bytes_out += more.bytes_out;
    if (conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER) {
        server->traffic[conn->learner].bytes_in += more.bytes_in;
        server->traffic[conn->learner].bytes_out += more.bytes_out;
    }
}
