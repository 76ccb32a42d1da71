/* The names and the content by which `diloco submit` recognizes credentials (see credentials.h). */
#include "cli/submit/credentials.h"

#include <assert.h>
#include <fnmatch.h>
#include <limits.h>
#include <regex.h>
#include <stdio.h>
#include <string.h>

#include "common/auth/invitation.h"
#include "common/mem.h"

#define MATCH_BYTES_MAX 512
#define JOB_SECRET_BYTES_MAX 66
#define SPACE "([[:space:]>]|\\\\[rn])" /* Also as escaped in a string, or as quoted in a mail. */
#define IS "[\"']?[[:space:]>]*[:=][[:space:]>]*[\"']?"
#define BASE64 "[A-Za-z0-9+/]"

bool op_credentials_match_name(const char *path)
{
    /* clang-format off */
    static const char *const names[] = {
        "*.invitation", "token", ".token", "*.token", "secret", "*.secret", "secrets.json", "secrets.y*ml",
        "secrets.toml", ".env", ".env.*", "*.env", ".envrc", "*.pem", "*.key", "*.p12", "*.pfx", "*.jks", "*.ppk",
        "id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", ".netrc", ".pypirc", ".npmrc", ".pgpass", ".s3cfg", ".boto",
        ".dockercfg", ".git-credentials", ".vault-token", ".*_history", "kubeconfig", "*.kubeconfig", "credentials",
        "*credentials.json", "client_secret*.json", "kaggle.json", "rclone.conf", "*.tfstate", "*.tfstate.backup",
    };
    /* clang-format on */
    static const char *const folders[] = {"/.ssh/",   "/.aws/",   "/.kube/",         "/.docker/",
                                          "/.gnupg/", "/.azure/", "/.config/gcloud/"};
    char rooted[PATH_MAX + 1];
    snprintf(rooted, sizeof rooted, "/%s", path);
    bool has = false;
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        has = has || fnmatch(names[i], strrchr(rooted, '/') + 1, FNM_CASEFOLD) == 0;
    }
    for (size_t i = 0; i < DL_COUNT_OF(folders); i++) {
        has = has || strstr(rooted, folders[i]) != NULL;
    }
    return has;
}

/* A credential begins with a fixed text, which is fast to search for. `rest` is a regular expression for what follows.
 * It demands a value, so that code which only reads or names a credential is shipped. */
static const struct format {
    const char *what, *start, *rest;
    bool is_data_only; /* Programs that build such an object contain the same text. */
} formats[] = {
    {"an invitation", DL_INVITATION_TYPE, "^[\"'[:space:]]", true},
    {"a job's access token", "diloco1.", "^[a-z]+(\\.[0-9]+){3}\\.[^.[:space:]]{16}", false},
    {"a Kubernetes Secret", "kind", "^" IS "Secret([\"',}\r\n]|[ \t]+[#\r\n]|$)", true},
    {"a private key", "PRIVATE KEY", "^( BLOCK)?-----" SPACE "*(" BASE64 "{16}|Proc-Type|Version|Comment)", false},
    {"a private key", "PRIVATE KEY-----", "^", true},
    {"a Kubernetes login", "client-key-data", "^" IS BASE64 "{40}", false},
    {"a signed access token", "eyJhbGciOi", "^[A-Za-z0-9_-]+\\.eyJ", false},
    {"a registry login", "\"auth\"", "^" IS BASE64 "{12,}=*\"", true},
    {"an OAuth token", "\"refresh_token\"", "^" IS "[A-Za-z0-9/._-]{20}", true},
    {"an AWS key", "AKIA", "^[A-Z2-7]{16}([^A-Za-z0-9+/]|$)", false},
    {"an AWS key", "ECRET_ACCESS_KEY", "^" IS BASE64 "{40}", false},
    {"an AWS key", "ecret_access_key", "^" IS BASE64 "{40}", false},
    {"an Azure storage key", "AccountKey=", "^" BASE64 "{40}", false},
    {"a Hugging Face token", "hf_", "^[A-Za-z]{34}([^A-Za-z0-9_]|$)", false},
    {"a Weights & Biases key", "WANDB_API_KEY", "^[]\"']*" IS "([0-9a-f]{40}|wandb_v1_)", false},
    {"a GitHub token", "ghp_", "^[A-Za-z0-9]{36}", false},
    {"a GitHub token", "github_pat_", "^[A-Za-z0-9_]{60}", false},
    {"a GitLab token", "glpat-", "^[A-Za-z0-9_-]{20}", false},
    {"an API key", "sk-", "^(ant|proj)-[A-Za-z0-9_-]{40}", false},
    {"a URL with a password", "://", "^[A-Za-z0-9._%-]+:[A-Za-z0-9._%~+=!-]{12,}@[A-Za-z0-9]", false},
};

static bool has_format(const struct format *format, const char *text, size_t size)
{
    size_t length = strlen(format->start);
    const char *at = memmem(text, size, format->start, length);
    regex_t rest;
    if (at == NULL) {
        return false;
    }
    if (regcomp(&rest, format->rest, REG_EXTENDED | REG_NOSUB) != 0) {
        return true; /* Without memory, the safe answer is to leave the file out. */
    }
    bool has = false;
    for (; at != NULL && !has; at = memmem(at, size - (size_t)(at - text), format->start, length)) {
        char window[MATCH_BYTES_MAX];
        at += length;
        snprintf(window, sizeof window, "%.*s", MATCH_BYTES_MAX - 1, at);
        has = regexec(&rest, window, 0, NULL, 0) == 0;
    }
    regfree(&rest);
    return has;
}

/* A job's secret has no prefix: it is 32 random bytes in hexadecimal or base64, alone in a file. */
static bool is_job_secret(const char *path, const char *text, size_t size)
{
    if (size > JOB_SECRET_BYTES_MAX || fnmatch("*sha256*", path, FNM_CASEFOLD) == 0) {
        return false;
    }
    size_t length = strcspn(text, "\r\n");
    return (length == 64 && strspn(text, "0123456789abcdef") == length) ||
           (length == 44 && strcspn(text, "= ") == 43 && text[43] == '=');
}

const char *op_credentials_find(const char *path, const char *text, size_t size)
{
    assert(text[size] == 0);
    bool is_program = fnmatch("*.py", path, 0) == 0;
    for (size_t i = 0; i < DL_COUNT_OF(formats); i++) {
        if (!(is_program && formats[i].is_data_only) && has_format(&formats[i], text, size)) {
            return formats[i].what;
        }
    }
    return is_job_secret(path, text, size) ? "a job's secret" : NULL;
}
