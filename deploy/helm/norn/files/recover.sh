# Carries out a request that an operator has left on the volume, once, before the member starts. A value in the chart could be forgotten, and
# would then start a second cluster when this member next loses its volume.
#
#   recover      makes this member's data a new cluster, or restore.db if that is newer
#   restore.db   makes this snapshot a new cluster, if this member has no data
#
# A request that fails or has expired is renamed, and the member starts as it was: the operator needs a running container to try again.
# After one that succeeds, the member itself checks that no other has a leader or newer data.
set -u
cd /var/lib/norn || exit
# The root file system is read-only.
export TMPDIR=$PWD
finish() {
  if [ "$2" = 0 ]; then rm "$1"; else mv "$1" "$1.failed"; fi
}
# A member appends to its log only while the cluster has a leader.
has_had_leader_since() {
  [ -n "$(find data/member/wal -name '*.wal' -newer "$1" 2>/dev/null)" ]
}
if [ -e recover ] && has_had_leader_since recover; then
  echo "The request to recover has expired, because the member has had a leader or was restarted since. If the quorum is lost now, make the request again." >&2
  mv recover recover.expired
  [ ! -e restore.db ] || mv restore.db restore.db.expired
elif [ -e recover ] && [ -e restore.db ]; then
  nornutl recover --yes data restore.db
  status=$?
  finish recover $status
  finish restore.db $status
elif [ -e recover ]; then
  nornutl recover --yes data
  finish recover $?
elif [ -e restore.db ]; then
  if ls data/member/wal/*.wal >/dev/null 2>&1; then
    echo "restore.db is not restored, because this member has data. Move the data of all members aside first." >&2
    finish restore.db 1
  else
    # A waiting member has left its lock file there.
    [ ! -e data ] || mv data "before-restore-$(date +%s)"
    nornutl recover --yes restore.db --data-dir data --name "$POD_NAME" --initial-advertise-peer-urls "$PEER_URL"
    finish restore.db $?
    # A failed restore leaves a marker that would stop the container. This member waits instead, because it never starts a cluster by itself.
    rm -f data/member.tmp.norn-restore
  fi
fi
