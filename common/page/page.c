/* Brings the dashboard into the programs, and says what a browser may do with it. */
#include "common/page/page.h"

#include <openssl/evp.h>
#include <openssl/sha.h>
#include <stdio.h>
#include <string.h>

#define SCRIPT "<script>"
#define SCRIPT_END "</script>"

static const unsigned char page_bytes[] = {
#embed "common/page/index.html" suffix(, 0)
};
const char *const dl_page_html = (const char *)page_bytes;

enum dl_rc dl_page_policy(const char *html, char out[DL_PAGE_POLICY_MAX], struct dl_err *err)
{
    size_t used = (size_t)snprintf(out, DL_PAGE_POLICY_MAX,
                                   "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
                                   "connect-src 'self'; img-src data:; style-src 'unsafe-inline'; script-src");
    for (const char *at = strstr(html, SCRIPT); at != NULL; at = strstr(at, SCRIPT)) {
        at += strlen(SCRIPT);
        const char *end = strstr(at, SCRIPT_END);
        uint8_t digest[SHA256_DIGEST_LENGTH], text[4 * SHA256_DIGEST_LENGTH / 3 + 4];
        SHA256((const unsigned char *)at, end == NULL ? strlen(at) : (size_t)(end - at), digest);
        EVP_EncodeBlock(text, digest, sizeof digest);
        int length = snprintf(out + used, DL_PAGE_POLICY_MAX - used, " 'sha256-%s'", (const char *)text);
        used += (size_t)length;
        if (used >= DL_PAGE_POLICY_MAX) {
            return dl_err_set(err, DL_EINVAL, "the page has too many scripts: put them into one");
        }
    }
    return DL_OK;
}
