#!/usr/bin/env bash
# For `make push`: builds the released images in FOLDER, pushes them to $REGISTRY, and prints the Helm command.
# push.sh FOLDER, or push.sh --check to validate only. skopeo uses the login of `skopeo login` or Podman, and
# Docker's unless that is in a credential store.
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
    echo "push: $1" >&2
    exit 2
}

version=$(grep -m 1 -Po '"\K[^"]+' common/version.h)
registry=${REGISTRY:-}
registry=${registry%/}
tag=${PUSH_TAG:-$version}
[[ $registry =~ ^[A-Za-z0-9][A-Za-z0-9.-]*(:[0-9]+)?(/[a-z0-9][a-z0-9._-]*)*$ ]] ||
    fail "REGISTRY is '$registry'; name a host and a lowercase path, as in: make push REGISTRY=registry.example.com/ml"
[[ $tag =~ ^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$ ]] || fail "IMAGE_TAG '$tag' may have only the characters A-Z a-z 0-9 . _ -"
[ "$1" != --check ] || exit 0
command -v skopeo > /dev/null || fail "skopeo is not installed"
host=${registry%%/*}
if grep -qs '"credsStore"' "${DOCKER_CONFIG:-${HOME:-}/.docker}/config.json" && ! skopeo login --get-login "$host" > /dev/null 2>&1; then
    echo "push: skopeo cannot read Docker's credential store. If $host needs a login, run this now: skopeo login $host" >&2
fi

architectures=$(release/python.sh release/portable.py architectures)
release/python.sh release/portable.py images "$1" "$registry" "$tag" > /dev/null
names=(diloco-operator diloco-syncer diloco-worker diloco-client)
for name in "${names[@]}"; do
    skopeo copy --all --quiet --retry-times 3 "oci-archive:$1/$name.tar" "docker://$registry/$name:$tag" ||
        fail "$registry/$name:$tag was not pushed; skopeo's message is above.
If the registry needs a login, run: skopeo login $host
If it creates no repository on a push, as Amazon ECR by default, create these first: ${names[*]/#/$registry/}"
    echo "pushed $registry/$name:$tag"
done

values="--set images.registry=$registry"
[ "$tag" = "$version" ] || values+=" --set-string images.tag=$tag"
# The operator reads the architectures from its image, but its own pod needs a selector.
[[ $architectures == *' '* ]] || values+=" --set 'nodeSelector.kubernetes\.io/arch=$architectures'"
cat << END

The images run on ${architectures/ / and } nodes. Install the operator with:

    helm install diloco helm/diloco -n diloco-system --create-namespace $values

If pulling needs a login, add --set 'imagePullSecrets={NAME}' (docs/kubernetes.md).
END
