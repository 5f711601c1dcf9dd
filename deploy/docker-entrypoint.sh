#!/bin/bash
# Runs the image's command: a subcommand of ringhold, the arguments of redis-server, or a shell.
set -eu
# The first process of a container ignores a signal for which it has no handler.
trap 'exit 143' TERM

for product in redis valkey; do
    if grep -Eqs " /bitnami(/$product(/data)?)? " /proc/self/mounts; then
        mkdir -p "/bitnami/$product/data"
        cd "/bitnami/$product/data"
        break
    fi
done

case ${1-} in
"") ;;
/opt/bitnami/scripts/*/run.sh) exec ringhold redis-server "${@:2}" ;;
*.conf) exec ringhold "$@" ;;
ash | /bin/ash) exec sh "${@:2}" ;;
bash | cat | chown | docker-entrypoint.sh | env | ls | ringhold | sh | sleep | *.sh | /bin/*sh) exec "$@" ;;
*) exec ringhold "$@" ;;
esac

# With the image's peer address, `serve` cannot start without one of these.
if [[ ${RINGHOLD_INSECURE-}${RINGHOLD_SECRET_FILE-}${RINGHOLD_PEER_TLS_CERT_FILE-} ||
    ${RINGHOLD_CONFIG-}${RINGHOLD_JOIN-} || ${RINGHOLD_PEER-} != 0.0.0.0:7381 ]]; then
    exec ringhold serve
fi

[[ ${RINGHOLD_HTTP-} != 0.0.0.0:7380 ]] || RINGHOLD_HTTP=127.0.0.1:7380
[[ ${RINGHOLD_RESP_CLUSTER-} != 0.0.0.0:7389 ]] || RINGHOLD_RESP_CLUSTER=127.0.0.1:7389
[[ ${RINGHOLD_RESP:-0.0.0.0:7379} == 0.0.0.0:7379 ]] || exec ringhold redis-server --resp "$RINGHOLD_RESP"
exec ringhold redis-server
