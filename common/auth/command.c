/* Signs and verifies commands (see command.h). */
#include "common/auth/command.h"

#include <inttypes.h>
#include <openssl/crypto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/auth/credential.h"

static bool is_plain(const char *text)
{
    return text[strspn(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-")] == 0;
}

bool dl_command_sign(const char *secret, const struct dl_command *command, char out[DL_COMMAND_BYTES])
{
    char key[DL_MAC_BYTES], mac[DL_MAC_BYTES];
    int length = snprintf(out, DL_COMMAND_BYTES - DL_MAC_BYTES, "%s~%s~%s~%" PRIu64 "~", command->verb, command->id,
                          command->name, command->expires);
    dl_mac(secret, "diloco command", key);
    dl_mac(key, out, mac);
    OPENSSL_cleanse(key, sizeof key);
    memcpy(out + length, mac, sizeof mac);
    return is_plain(command->verb) && is_plain(command->id) && is_plain(command->name);
}

/* Copies the text up to the next separator, and returns what follows that. */
static const char *take_field(const char *text, char *out, size_t size)
{
    size_t length = strcspn(text, "~");
    snprintf(out, size, "%.*s", (int)length, text);
    return text + length + (text[length] != 0 ? 1 : 0);
}

bool dl_command_verify(const char *secret, const char *text, uint64_t now, struct dl_command *out)
{
    char expected[DL_COMMAND_BYTES];
    const char *rest = take_field(text, out->verb, sizeof out->verb);
    rest = take_field(rest, out->id, sizeof out->id);
    rest = take_field(rest, out->name, sizeof out->name);
    out->expires = strtoull(rest, NULL, 10);
    return now < out->expires && dl_command_sign(secret, out, expected) && strlen(text) == strlen(expected) &&
           CRYPTO_memcmp(text, expected, strlen(expected)) == 0;
}
