/* Small queries and counters on the state of the process. */
#include "syncer/server/process.h"

#include "common/os/machine.h"

uint32_t sy_server_threads(const struct sy_server_options *options)
{
    return options->threads != 0 ? options->threads : dl_machine_processors();
}

struct sy_conn *sy_conn_of_member(struct sy_server *server, uint32_t member)
{
    return member < server->members_max ? server->conns->by_member[member] : NULL;
}

void sy_count_traffic(struct sy_conn *conn, struct sy_traffic more)
{
    struct sy_server *server = conn->server;
    conn->bytes_out += more.bytes_out;
    server->counters.bytes_in += more.bytes_in;
    server->counters.bytes_out += more.bytes_out;
    if (conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER) {
        server->counters.traffic[conn->learner].bytes_in += more.bytes_in;
        server->counters.traffic[conn->learner].bytes_out += more.bytes_out;
    }
}
