// This file implements client sessions, which deduplicate retried commands.

package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// remembered returns the result of a command that must not be executed: the stored result of a
// retry, or an error if the session has expired or the sequence number is wrong. It returns nil for
// a new command.
func remembered(kv KV, cmd *pb.Command) *pb.Result {
	s := kv.Get(key(tSession, cmd.Session))
	if s == nil {
		return failed(status.Errorf(status.Expired, "session %s is not open or has expired: open a new one, and query the state to see whether its earlier commands were applied", cmd.Session))
	}
	res := &pb.Result{}
	if load(kv, key(tReply, cmd.Session, "\x00", cmd.Seq), res) {
		return withMap(kv, cmd, res)
	}
	if last := u64(s[8:]); cmd.Seq <= last {
		return failed(status.Errorf(status.Expired, "command %d of session %s is too old: its result is no longer kept (last is %d)", cmd.Seq, cmd.Session, last))
	}
	if last := u64(s[8:]); cmd.Seq != last+1 {
		return failed(status.Errorf(status.Invalid, "command %d of session %s does not follow %d: commands of a session are numbered without gaps", cmd.Seq, cmd.Session, last))
	}
	return nil
}

// withMap adds the current chunk map to the stored result of an attach or handover. For an attach
// it also refreshes the volume, because the current map refers to the current members. An attach
// whose epoch has ended since is refused, as its writer would be fenced anyway.
func withMap(kv KV, cmd *pb.Command, res *pb.Result) *pb.Result {
	if res.Status != 0 || res.Volume == nil {
		return res
	}
	id := res.Volume.Id
	switch {
	case cmd.GetAttach() != nil:
		v, err := (&apply{kv: kv}).current(id, res.Volume.Epoch)
		if err != nil {
			return failed(err)
		}
		res.Volume = Leaving(kv, v)
		addMap(kv, res, cmd.GetAttach().MapApart)
	case cmd.GetHandOver() != nil:
		addMap(kv, res, cmd.GetHandOver().MapApart)
	}
	return res
}

// shortMap is the largest number of chunks that is always included in a result.
const shortMap = 4096

// addMap adds the volume's chunk map to a result. It omits a long map for callers that can fetch it
// in pages, because the map may exceed the size limit of a reply.
func addMap(kv KV, res *pb.Result, apart bool) {
	if res.MapApart = apart && res.Volume.ChunkCount > shortMap; !res.MapApart {
		res.Chunks = Chunks(kv, res.Volume.Id)
	}
}

// touch opens a session or records its use. A seq of 0 leaves its last sequence number unchanged.
func touch(kv KV, name string, now int64, seq uint64) {
	k := key(tSession, name)
	old := kv.Get(k)
	if old == nil {
		kv.Set(key(tMeta, "sessions"), put64(u64(kv.Get(key(tMeta, "sessions")))+1))
	} else {
		kv.Delete(key(tAge, u64(old), name))
		if seq == 0 {
			seq = u64(old[8:])
		}
	}
	var owner []byte
	if len(old) > ownerAt {
		owner = old[ownerAt:]
	}
	kv.Set(k, slices.Concat(put64(uint64(now)), put64(seq), owner))
	kv.Set(key(tAge, uint64(now), name), []byte{})
}

// expireSessions removes expired sessions, and the least recently used ones while there are too
// many. The key "oldest" is a lower bound on the last use of every session; while it is recent
// enough, no scan is needed.
func expireSessions(kv KV, now int64) {
	n := u64(kv.Get(key(tMeta, "sessions")))
	oldest := int64(u64(kv.Get(key(tMeta, "oldest"))))
	if oldest > 0 && oldest >= now-SessionAgeNs && n < MaxSessions {
		return
	}
	oldest = now
	var gone [][]byte
	kv.Scan(key(tAge), nil, func(k, _ []byte) bool {
		used := int64(u64(k[1:]))
		if used >= now-SessionAgeNs && n-uint64(len(gone)) < MaxSessions {
			oldest = min(oldest, used)
			return false
		}
		gone = append(gone, append([]byte(nil), k...))
		return true
	})
	kv.Set(key(tMeta, "oldest"), put64(uint64(oldest)))
	for _, k := range gone {
		endSession(kv, string(k[9:]))
	}
}

// endSession removes an open session and its stored results.
func endSession(kv KV, name string) {
	s := kv.Get(key(tSession, name))
	kv.Delete(key(tAge, u64(s), name))
	kv.Delete(key(tSession, name))
	if len(s) > ownerAt {
		kv.Delete(key(tOwned, s[ownerAt:], "\x00", name))
	}
	var replies [][]byte
	kv.Scan(key(tReply, name, "\x00"), nil, func(k, _ []byte) bool {
		replies = append(replies, append([]byte(nil), k...))
		return true
	})
	for _, r := range replies {
		kv.Delete(r)
	}
	kv.Set(key(tMeta, "sessions"), put64(u64(kv.Get(key(tMeta, "sessions")))-1))
}

// ownerAt is the offset of the owner in a session's value.
const ownerAt = 16

// own binds a session to the identity that opened it, and limits each identity to MaxOwned
// sessions, so that one user cannot evict the sessions of others by opening many. To any other
// identity the session appears expired.
func (a *apply) own(cmd *pb.Command) error {
	if cmd.Owner == "" {
		return nil
	}
	s := a.kv.Get(key(tSession, cmd.Session))
	switch {
	case len(s) > ownerAt && string(s[ownerAt:]) != cmd.Owner:
		return status.Errorf(status.Expired, "session %s was not opened by %s: open a new one", cmd.Session, cmd.Owner)
	case s != nil || cmd.GetOpenSession() == nil:
		return nil
	}
	type used struct {
		name string
		ns   uint64
	}
	var all []used
	mine := key(tOwned, cmd.Owner, "\x00")
	if parts := strings.SplitAfterN(cmd.Owner, "/", 3); len(parts) == 3 && parts[0] == "tenant/" && FormatOf(a.kv) >= 7 {
		mine = key(tOwned, parts[0], parts[1])
	}
	a.kv.Scan(mine, nil, func(k, _ []byte) bool {
		_, name, _ := strings.Cut(string(k[1:]), "\x00")
		all = append(all, used{name: name})
		return true
	})
	if len(all) >= MaxOwned {
		for i := range all {
			all[i].ns = u64(a.kv.Get(key(tSession, all[i].name)))
		}
		slices.SortFunc(all, func(x, y used) int { return cmp.Or(cmp.Compare(x.ns, y.ns), cmp.Compare(x.name, y.name)) })
		for _, u := range all[:len(all)-MaxOwned*7/8] { // evict a few extra, to avoid sorting on every open
			endSession(a.kv, u.name)
		}
	}
	touch(a.kv, cmd.Session, a.clock, 0)
	a.kv.Set(key(tSession, cmd.Session), append(a.kv.Get(key(tSession, cmd.Session))[:ownerAt:ownerAt], cmd.Owner...))
	a.kv.Set(key(tOwned, cmd.Owner, "\x00", cmd.Session), []byte{})
	return nil
}
