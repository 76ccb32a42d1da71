/* The learner's stream must wake its thread once the awaited bytes have come, even if TLS has read some ahead. */
#include <netinet/in.h>
#include <poll.h>

#include "common/mem.h"
#include "common/transport/stream.h"
#include "tests/unit/unit.h"

static void test_partial_record(void)
{
    static const char rest[1000];
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr *generic = (struct sockaddr *)&address;
    socklen_t size = sizeof address;
    DL_AUTO_FD int listener = socket(AF_INET, SOCK_STREAM, 0);
    DL_AUTO_FD int sender = socket(AF_INET, SOCK_STREAM, 0);
    CU_ASSERT_FATAL(bind(listener, generic, size) == 0 && listen(listener, 1) == 0);
    CU_ASSERT_FATAL(getsockname(listener, generic, &size) == 0 && connect(sender, generic, size) == 0);
    SSL_CTX *tls = SSL_CTX_new(TLS_client_method());
    struct dl_stream stream = {.fd = accept(listener, NULL, NULL), .ssl = SSL_new(tls)};

    /* As if OpenSSL held all but one byte of a record, of which it has returned nothing. */
    dl_stream_wake_at(&stream, SSL3_RT_MAX_PLAIN_LENGTH - 1 + sizeof rest);
    CU_ASSERT_EQUAL(write(sender, rest, sizeof rest), sizeof rest);
    struct pollfd readable = {.fd = stream.fd, .events = POLLIN};
    CU_ASSERT_EQUAL(poll(&readable, 1, 10000), 1);
    dl_stream_close(&stream);
    SSL_CTX_free(tls);
}

UNIT_MAIN("stream", {"a partly read TLS record does not stall a chunk", test_partial_record})
