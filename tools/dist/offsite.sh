#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Copies a continuous backup to a bucket through rclone, and expires old files there. See docs/disaster-recovery.md.
#
#   offsite.sh BACKUP STATE
#
# BACKUP is the directory of `lockstep backup follow`, and is only read. STATE is a directory for this script, in which
# the file `metrics` tells Prometheus when the last successful run began.
#
#   OFFSITE_REMOTE   an rclone remote with a path that belongs to this cluster alone, such as offsite:demo
#   OFFSITE_KEEP     the minimum number of days for which a file stays in the bucket. The bucket remembers it, so the
#                    default is the last value that any host has set, but at least 30d.
#
# The script can be killed at any time. It overwrites only incomplete uploads, and never deletes an object that BACKUP
# still has. A file expires only if BACKUP has a later base with the same cluster id.
# Exit status: 2 if a setting is invalid, and otherwise that of the step that failed.
set -eu
export LC_ALL=C

fail() {
    echo "lockstep-offsite: $2" >&2
    exit "$1"
}

matches() { printf '%s\n' "$1" | grep -q -x -E "$2"; }

# metrics_write SECONDS
metrics_write() {
    cat >"$state/metrics.new" <<END
# HELP lockstep_offsite_timestamp_seconds Unix time at which the last successful off-site copy began, or 0.
# TYPE lockstep_offsite_timestamp_seconds gauge
lockstep_offsite_timestamp_seconds{remote="$remote"} $1
END
    mv "$state/metrics.new" "$state/metrics"
}

# Reads a list of files, and prints those whose whole content is in another file of the same writer. The names are
# described in storage/backup/archive.h and points.h.
superseded() {
    awk -F / '
        { count = split($NF, part, "-"); directory = substr($0, 1, length($0) - length($NF)) }
        $NF ~ /^log-[0-9]+-[0-9]+-[0-9]+-[0-9]+(-change)?$/ { print directory part[5], part[2], part[3], $0 }
        directory == "points/" && count == 4 { print directory part[1] "-" part[4], 0, part[2], $0 }' |
        sort -k 1,1 -k 2,2n -k 3,3nr |
        awk '$1 == series && $3 + 0 <= last { print $4; next } { series = $1; last = $3 + 0 }'
}

# expired LOCAL OLD: prints the files in the list OLD that precede the oldest base of their archive in the list LOCAL.
#
# Any other file may be the last copy of its data. An archive without a local base can be that of the real cluster, if
# this host follows one that was bootstrapped by mistake. Later files come from a host that is ahead of this one.
# The name of a restore point does not tell which archives it belongs to, so all points stay while such a file does.
expired() {
    awk -F / '
        {
            split($NF, part, "-")
            shard = NF == 3 ? $1 : ""
            cluster_id = $(NF - 1)
            sub(/^[0-9]+-/, "", cluster_id) # release 0.4 put a number before it
            archive = shard "/" cluster_id
        }

        FILENAME == ARGV[1] {
            is_local[$0] = 1
            if (part[1] == "base" && (!(archive in oldest) || part[2] + 0 < oldest[archive]))
                oldest[archive] = part[2] + 0
            next
        }

        $0 in is_local { next }
        $1 == "points" { points[$0] = 1; next }
        archive in oldest && part[1] == "base" && part[2] + 0 < oldest[archive] { print; next }
        archive in oldest && part[1] == "log" && part[3] + 0 <= oldest[archive] { print; next }
        { needs_points = 1 }

        END { if (!needs_points) for (point in points) print point }' "$1" "$2"
}

# Prints the files that are shorter in the bucket than in BACKUP. To a directory, such as a mounted file server, rclone
# 1.60 writes in place, so that is what an interrupted upload leaves.
shorter() {
    awk -F '\t' '
        FILENAME == ARGV[1] { bytes[$2] = $1 + 0; next }
        $2 in bytes && $1 + 0 < bytes[$2] { print $2 }' "$state/local.sizes" "$state/remote.sizes"
}

# With a wrong password, this host would upload files that no restore can read, so first decrypt one from the bucket.
# An incomplete upload cannot be decrypted either, and BACKUP may no longer have its file. So try one more file than a
# copy transfers at a time.
bucket_check_password() {
    awk -F '\t' '
        FILENAME == ARGV[1] { is_shorter[$0] = 1; next }
        $1 > 0 && $2 ~ /\/(base|log)-/ && !($2 in is_shorter) { print $2 }' "$state/shorter" "$state/remote.sizes" |
        sed -n "1,$((transfers + 1))p" >"$state/samples"
    [ -s "$state/samples" ] || return 0

    while read -r file; do
        if rclone cat --count 1 "$remote/$file" >/dev/null </dev/null; then return 0; fi
    done <"$state/samples"
    fail 1 "cannot read the files in $remote; check the password in rclone.conf"
}

# Uploads the shorter files again. That cannot lose anything if BACKUP is intact, and if all that can be read of such a
# file is the beginning of the local one. Any other file stays, and bucket_copy reports it.
bucket_complete() {
    [ -s "$state/shorter" ] || return 0
    lockstep backup verify "$backup" >/dev/null

    while read -r file; do
        # cmp -l lists the bytes that differ. Both commands complain of the early end, which is expected here.
        difference=$(rclone cat "$remote/$file" </dev/null 2>/dev/null |
            cmp -l - "$backup/$file" 2>/dev/null | head -n 1)
        [ -n "$difference" ] || echo "$file"
    done <"$state/shorter" >"$state/incomplete"

    [ ! -s "$state/incomplete" ] || rclone copy --size-only --files-from-raw "$state/incomplete" "$backup" "$remote"
}

# Sets `keep` from OFFSITE_KEEP, and records it in the name of an object; or else sets it from that name, but to at
# least the default. A forgotten setting, for example on a new host, therefore does not shorten the period.
bucket_agree_on_keep() {
    sed -n -E 's/^[0-9]+\toffsite-keep-([1-9][0-9]*d)$/\1/p' "$state/remote.sizes" >"$state/periods"
    if [ -z "$keep" ]; then
        keep=$(echo 30d | sort -n - "$state/periods" | tail -n 1)
        return 0
    fi

    # The object is not empty, so that its size shows whether the upload was complete.
    grep -q -x -P "[1-9][0-9]*\toffsite-keep-$keep" "$state/remote.sizes" ||
        echo "$keep" | rclone rcat "$remote/offsite-keep-$keep"

    sed -e "/^$keep\$/d" -e 's/^/offsite-keep-/' "$state/periods" >"$state/delete"
    [ ! -s "$state/delete" ] || rclone delete --files-from-raw "$state/delete" "$remote"
}

# Uploads the files that the bucket lacks. The oldest go first, so that an interrupted copy lacks only the end of the
# log. Sizes are compared instead of times, because two hosts store the same plugin at different times.
bucket_copy() {
    rclone copy --immutable --size-only --exclude '*.new' --exclude /lock --exclude '/*keep-*' \
        --check-first --order-by modtime,ascending --transfers "$transfers" "$backup" "$remote"
}

# bucket_list FILE [FLAG...]: lists the bases, log files and restore points in the bucket. Plugins are left out, because
# a recent log file can need an old one. So is the marker for release 0.4 (ARCHIVE_CONTINUED_NAME), which has no data.
bucket_list() {
    list=$1
    shift
    rclone lsf --recursive --files-only --use-server-modtime "$@" "$remote" >"$list.all"
    sed -n -E -e '\#/log-999999999999-#d' \
        -e '\#^((shard-[0-9]+/)?([0-9]+-)?[0-9a-f]{16}/(base|log)-|points/)[-0-9a-z]+$#p' "$list.all" >"$list"
}

# bucket_delete FILE: deletes the listed files, except those that the local backup still has.
bucket_delete() {
    sort "$1" >"$state/candidates"
    comm -23 "$state/candidates" "$state/local" >"$state/delete"
    [ ! -s "$state/delete" ] || rclone delete --files-from-raw "$state/delete" "$remote"
}

[ $# = 2 ] || fail 2 "usage: offsite.sh BACKUP STATE"
backup=$1 state=$2 remote=${OFFSITE_REMOTE:-} keep=${OFFSITE_KEEP:-} transfers=8

# The remote becomes a label, so it must not be a connection string, which can contain a secret.
matches "$remote" '[A-Za-z0-9_][A-Za-z0-9_-]*:[A-Za-z0-9_./-]+' ||
    fail 2 "set OFFSITE_REMOTE to a remote from rclone.conf and a path, such as offsite:demo"

# The alert must also fire if no copy ever succeeds.
grep -q -s -F "{remote=\"$remote\"}" "$state/metrics" || metrics_write 0

matches "${keep:-30d}" '[1-9][0-9]{0,4}d' || fail 2 "OFFSITE_KEEP is \"$keep\"; set it to a number of days, such as 30d"
command -v rclone >/dev/null || fail 1 "rclone is missing; install it"

began=$(date +%s)
[ -d "$backup" ] || fail 1 "$backup does not exist; start \`lockstep backup follow\`"
find "$backup/" -ignore_readdir_race -type f ! -name '*.new' -printf '%s\t%P\n' >"$state/local.sizes"
cut -f 2 "$state/local.sizes" | sort >"$state/local"
grep -q '/base-' "$state/local" || fail 1 "$backup has no base yet; check that \`lockstep backup follow\` is running"

# rclone exits with 3 if the path does not exist yet.
rclone lsf --recursive --files-only --use-server-modtime --format sp --separator "$(printf '\t')" "$remote" \
    >"$state/remote.sizes" || [ $? = 3 ]
shorter >"$state/shorter"

bucket_check_password
bucket_agree_on_keep
bucket_complete
bucket_copy

# `backup follow` writes a file per second, and merges them later. Without this step, the bucket would collect millions
# of small files, which every copy would have to list and a restore would have to download.
bucket_list "$state/remote"
superseded <"$state/remote" >"$state/superseded"
bucket_delete "$state/superseded"

# Age alone is no reason to delete a file: the only base of an idle cluster can be arbitrarily old. But once the local
# backup is verified and copied, the bucket can do without the files that precede it. Verification reads every byte, and
# so runs only once a day.
if [ -z "$(find "$state" -name expired -mtime 0)" ]; then
    lockstep backup verify "$backup" >/dev/null

    # A new host may have completed its backup only after the copy above, for example with the base of another shard.
    bucket_copy

    bucket_list "$state/old" --min-age "$keep"
    expired "$state/local" "$state/old" >"$state/unneeded"
    bucket_delete "$state/unneeded"
    touch "$state/expired"
fi

metrics_write "$began"
