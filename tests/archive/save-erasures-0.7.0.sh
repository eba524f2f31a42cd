#!/bin/sh
# The cron job from the manual of release 0.7.0. Installed copies must keep working.
set -ae; . /etc/fastpaca/fastpaca.env; PATH=/usr/local/bin:$PATH
cd /var/backups; list=$(mktemp -p .); status=0
fastpaca erasures --since "$(date -u -d '1 day ago' +%FT%TZ)" > "$list" || status=$?
cluster=$(sed -n '$s/.*"cluster_id":"\([0-9a-f]*\)".*/\1/p' "$list")
case $status in
    0) sync "$list"; mv "$list" "fastpaca-$cluster-$(date +%F).erased" ;;
    3) mv "$list" "fastpaca-$cluster-$(date +%FT%H%M%S)-incomplete.erased" ;;
    *) rm "$list" ;;
esac
exit $status
