/* Tests that a learner reaches its syncer at a name's second address, when the first accepts and then fails. */
#include "common/transport/dial.h"
#include "tests/unit/trainer_rig.h"

static uint16_t ports[2]; /* Every name has these addresses, on loopback. */

struct addresses {
    struct addrinfo infos[2];
    struct sockaddr_in sockets[2];
};

/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name): these replace the C library's. */
int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **out)
{
    (void)host, (void)port, (void)hints;
    struct addresses *found = calloc(1, sizeof *found);
    for (size_t i = 0; found != NULL && i < DL_COUNT_OF(ports); i++) {
        found->sockets[i] = (struct sockaddr_in){
            .sin_family = AF_INET, .sin_port = htons(ports[i]), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        found->infos[i] = (struct addrinfo){.ai_family = AF_INET,
                                            .ai_addr = (struct sockaddr *)&found->sockets[i],
                                            .ai_addrlen = sizeof found->sockets[i],
                                            .ai_next = i == 0 ? &found->infos[1] : NULL};
    }
    *out = (struct addrinfo *)found;
    return found != NULL ? 0 : EAI_MEMORY;
}

void freeaddrinfo(struct addrinfo *addresses)
{
    free(addresses);
}
/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */

/* The kernel accepts connections to it, and nobody answers them. */
static int listen_silently(uint16_t *port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    CU_ASSERT_FATAL(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, 8) == 0);
    CU_ASSERT_EQUAL(getsockname(fd, (struct sockaddr *)&address, &(socklen_t){sizeof address}), 0);
    *port = ntohs(address.sin_port);
    return fd;
}

static void *close_each(void *listener)
{
    for (int fd; (fd = accept(*(int *)listener, NULL, NULL)) >= 0;) {
        close(fd);
    }
    return NULL;
}

static void join_at_the_second_address(void)
{
    struct fake_syncer *syncer = fake_new(3);
    struct trainer trainer = {0};
    fake_listen(syncer);
    ports[1] = syncer->port;
    open_trainer_to(&trainer, "ws://syncer.localhost:1",
                    (struct diloco_options){.learner = -1, .join_timeout_seconds = 60});
    CU_ASSERT_EQUAL_FATAL(join(&trainer), DILOCO_CONTINUE);
    train_until(&trainer, syncer, &syncer->pushes_merged, 3);
    close_trainer(&trainer);
    fake_free(syncer);
}

/* With TLS or a proxy, the first address fails before the dial is over. */
static void dial_the_second_address(SSL_CTX *tls, const struct dl_proxy *proxy)
{
    DL_AUTO_FD int second = listen_silently(&ports[1]);
    struct dl_stream stream = {.fd = -1};
    struct dl_dial dial = {&stream, "syncer.localhost", "1", .tls = tls, .proxy = proxy};
    struct dl_err err;
    enum dl_rc rc;
    while ((rc = dl_dial_step(&dial, &err)) == DL_AGAIN && dial.attempts < 2) {
        struct pollfd awaited = dl_dial_interest(&dial);
        CU_ASSERT_EQUAL_FATAL(poll(&awaited, 1, 60000), 1);
    }
    CU_ASSERT_EQUAL(rc, DL_AGAIN);
    CU_ASSERT(rc != DL_AGAIN || poll(&(struct pollfd){.fd = second, .events = POLLIN}, 1, 60000) == 1);
    dl_dial_release(&dial);
    dl_stream_close(&stream);
}

static void test_the_first_address_closes(void)
{
    DL_AUTO_FD int first = listen_silently(&ports[0]);
    pthread_t closer;
    SSL_CTX *tls = SSL_CTX_new(TLS_client_method());
    CU_ASSERT_EQUAL_FATAL(pthread_create(&closer, NULL, close_each, &first), 0);
    join_at_the_second_address();
    dial_the_second_address(tls, NULL);
    dial_the_second_address(NULL, &(struct dl_proxy){.host = "proxy.localhost", .port = "1"});
    shutdown(first, SHUT_RDWR);
    pthread_join(closer, NULL);
    SSL_CTX_free(tls);
}

static void test_the_first_address_stays_silent(void)
{
    DL_AUTO_FD int first = listen_silently(&ports[0]);
    join_at_the_second_address();
}

UNIT_MAIN("addresses", {"the first address closes", test_the_first_address_closes},
          {"the first address stays silent", test_the_first_address_stays_silent})
