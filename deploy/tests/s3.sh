#!/usr/bin/env bash
# Starts SeaweedFS, a real S3 server, inside a test's container, and returns once it has the bucket `acme` at
# http://127.0.0.1:8333. The program is /weed. The server only listens on the loopback address, sends no telemetry,
# and takes its dummy credentials from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
set -euo pipefail

: "${AWS_ACCESS_KEY_ID:?}" "${AWS_SECRET_ACCESS_KEY:?}"
cd "$(mktemp --directory /tmp/s3.XXXXXX)"
HOME=$PWD /weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.raftHashicorp \
    -master.volumeSizeLimitMB=64 -volume.port=9340 -s3 -s3.port.iceberg=0 >log 2>&1 &

for _ in {1..240}; do
    if (: <>/dev/tcp/127.0.0.1/8333) 2>/dev/null; then
        # A bucket is a folder of the filer.
        exec 3<>/dev/tcp/127.0.0.1/8888
        printf 'POST /buckets/acme/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n' >&3
        grep -q ' 201 ' <&3 && exit
    fi
    sleep 0.5
done
cat log >&2
exit 1
