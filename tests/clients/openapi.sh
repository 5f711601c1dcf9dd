#!/bin/bash
# Tests a node against its OpenAPI description. Run it in a network namespace of its own, because
# the node connects to the peer addresses that Schemathesis generates.
#
#     unshare --map-root-user --net tests/clients/openapi.sh RINGHOLD SCHEMATHESIS
set -euo pipefail
ip link set lo up
"$1" serve --node api --memory 256MiB --data-dir none --log-level warn &
trap 'kill $!' EXIT
curl --silent --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:7380/readyz
checks=(not_a_server_error unsupported_method {status_code,content_type,response_{headers,schema}}_conformance)
"$2" run http://127.0.0.1:7380/openapi.json --max-examples 20 --workers 1 --generation-deterministic \
    --exclude-path /v1/cluster/events --exclude-operation-id subscribe --exclude-operation-id stopCluster \
    "${checks[@]/#/--checks=}"
