// This file checks one libvirt machine, resumes it after an I/O error and records its volumes'
// writers.

package libvirt

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"slices"
	"time"

	api "github.com/digitalocean/go-libvirt"

	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	probeWait = 2 * time.Second // for a volume to answer a read
	metaWait  = 5 * time.Second
	// noteURI identifies the domain metadata that records the writer series of a machine's volumes.
	// The record lasts as long as the machine runs and survives restarts of libvirtd.
	noteURI = "https://github.com/cairnstore/cairn"
	noteKey = "cairn"
)

// machine is a running or paused libvirt domain. Only one check accesses it at a time; w.mu guards
// busy and waits.
type machine struct {
	w     *watcher
	dom   api.Domain
	fresh bool
	busy  bool
	waits bool

	known   map[string]series // by volume, as recorded in its definition; nil: not read yet
	sizes   map[string]uint64 // the sizes that its guest sees, by URI and target
	refused time.Time         // when resizing one of its disks last failed
	said    string            // the last log message about it

	resumed  time.Time     // when we resumed it, until it is seen to keep running; then zero
	patience time.Duration // delay until the next attempt; ≤ triesMost
}

// A machine that pauses again at once, as it does on a full store, is retried with backoff.
const (
	runsOn    = 500 * time.Millisecond // a resume counts as successful after this time
	triesMost = 30 * time.Second
)

// check does whatever the machine needs and reports whether it is waiting for a volume.
func (m *machine) check(ctx context.Context) (waits bool) {
	err := m.tryCheck(ctx, &waits)
	if err != nil && ctx.Err() == nil && !gone(err) {
		m.logOnce("cannot check a machine", "err", err)
	}
	return waits
}

// gone reports whether err means that the machine stopped during the check.
func gone(err error) bool {
	return api.IsNotFound(err) || errCode(err) == api.ErrOperationInvalid
}

func errCode(err error) api.ErrorNumber {
	if e, ok := errors.AsType[api.Error](err); ok {
		return api.ErrorNumber(e.Code)
	}
	return 0
}

// logOnce logs a message unless it repeats the previous one.
func (m *machine) logOnce(what string, args ...any) {
	if text := what + fmt.Sprint(args...); text != m.said {
		m.said = text
		m.w.Log.Info(what, append([]any{"machine", m.dom.Name}, args...)...)
	}
}

// logEvent logs an action and adds it to the cluster's event log.
func (m *machine) logEvent(ctx context.Context, what string) {
	m.said = ""
	m.w.Log.Info(what, "machine", m.dom.Name)
	ctx, cancel := context.WithTimeout(ctx, metaWait)
	defer cancel()
	if err := m.w.Cluster.Note(ctx, fmt.Sprintf("libvirt machine %s on host %s: %s", m.dom.Name, m.w.Host, what)); err != nil {
		m.w.Log.Warn("cannot add this to the cluster's event log", "err", err)
	}
}

func (m *machine) tryCheck(ctx context.Context, waits *bool) error {
	state, reason, err := m.w.l.DomainGetState(m.dom, 0)
	if err != nil {
		return err
	}
	running := api.DomainState(state) == api.DomainRunning
	failed := api.DomainState(state) == api.DomainPaused && api.DomainPausedReason(reason) == api.DomainPausedIoerror
	if !running && !failed {
		return nil // paused by a user or by a migration
	}
	text, err := m.w.l.DomainGetXMLDesc(m.dom, 0)
	if err != nil {
		return err
	}
	def, err := readMachine(text)
	if err != nil {
		return err
	}
	disks := def.disksOn(m.w.NBD)
	if err := m.readNote(); err != nil || len(disks)+len(m.known) == 0 {
		return err
	}
	if failed {
		return m.heal(ctx, def, disks, waits)
	}
	if !m.resumed.IsZero() {
		if *waits = time.Since(m.resumed) < runsOn; !*waits {
			m.resumed, m.patience = time.Time{}, 0
			m.logEvent(ctx, "resumed after an I/O error: its disks are available again")
		}
	}
	return errors.Join(m.note(ctx, disks), m.grow(ctx, def, disks))
}

// heal resumes a machine that an I/O error has paused, if that is safe.
func (m *machine) heal(ctx context.Context, def machineXML, disks []Disk, waits *bool) error {
	if *waits = time.Since(m.resumed) < m.patience; *waits {
		return nil
	}
	blocks, err := m.blocks()
	if err != nil {
		return err
	}
	s := stopped{here: m.w.Host, fresh: m.fresh}
	cairns := map[string]bool{}
	for _, d := range disks {
		cairns[d.Alias] = true
		x := diskState{Disk: d, known: m.known[d.Export]}
		if b := findBlock(blocks, d.Alias); b != nil {
			x.failed = b.failed()
		}
		if x.holder, x.now, err = m.writer(ctx, d.Export); err != nil {
			*waits = true
			return err
		}
		x.serves = serves(ctx, d.URI())
		s.disks = append(s.disks, x)
	}
	for _, d := range def.Disks {
		if b := findBlock(blocks, d.Alias.Name); b != nil && b.failed() && !cairns[d.Alias.Name] {
			s.others = true
		}
	}
	v := s.decide()
	*waits = v.wait || v.resume
	if !v.resume {
		m.logOnce("a machine stays paused after an I/O error", "why", v.why)
		return nil
	}
	m.logOnce("resuming a machine that an I/O error paused", "after", m.patience)
	m.resumed, m.patience = time.Now(), min(max(hurryEvery, 2*m.patience), triesMost)
	return m.w.l.DomainResume(m.dom)
}

// serves reports whether a volume can be read on this host. It reads a block, because the gateway's
// own status may be out of date.
func serves(ctx context.Context, uri string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	c, err := client.Dial(ctx, uri, nil)
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }() // nothing was written
	done := make(chan error, 1)
	r := &client.Req{Type: 0, Data: make([]byte, 4096), Done: func(r *client.Req) { done <- r.Err }}
	c.Start(r)
	select {
	case err := <-done:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

// writer returns the host that has a volume attached, and the volume's current series.
func (m *machine) writer(ctx context.Context, volume string) (holder string, now series, err error) {
	ctx, cancel := context.WithTimeout(ctx, metaWait)
	defer cancel()
	v, err := m.w.Cluster.Volume(ctx, volume)
	if err != nil {
		return "", now, err
	}
	if !v.Borrowed && !v.Maintenance {
		holder = v.HolderHost
	}
	return holder, series{v.WriterHost, v.WriterEpoch}, nil
}

// readNote reads the recorded series of the machine's volumes.
func (m *machine) readNote() error {
	if m.known != nil {
		return nil
	}
	text, err := m.w.l.DomainGetMetadata(m.dom, int32(api.DomainMetadataElement), api.OptString{noteURI}, api.DomainAffectLive)
	if err != nil && errCode(err) != api.ErrNoDomainMetadata {
		return err
	}
	known := map[string]series{}
	if err == nil {
		var x struct {
			Text string `xml:",chardata"`
		}
		if err := errors.Join(xml.Unmarshal([]byte(text), &x), json.Unmarshal([]byte(x.Text), &known)); err != nil {
			return status.Errorf(status.Corrupt, "cannot read the domain metadata about its volumes: %w", err)
		}
	}
	m.known = known
	return nil
}

// note records the writer series of a running machine's volumes. After an incoming migration,
// volumes may still be attached to the source host; note then attaches them here.
func (m *machine) note(ctx context.Context, disks []Disk) error {
	changed := false
	for v := range m.known {
		if !slices.ContainsFunc(disks, func(d Disk) bool { return d.Export == v }) { // detached; it may be attached again later
			delete(m.known, v)
			changed = true
		}
	}
	for _, d := range disks {
		if m.known[d.Export].Host == m.w.Host {
			continue
		}
		holder, now, err := m.writer(ctx, d.Export)
		if err == nil && holder != m.w.Host { // the volume is armed here, and the guest has only read so far
			if err = m.w.Cluster.Attach(ctx, d.Export); err == nil {
				_, now, err = m.writer(ctx, d.Export)
			}
		}
		if err != nil {
			return err
		}
		if now == (series{}) {
			now.Host = m.w.Host // not reported yet, because a metadata node runs an older version
		}
		if now != m.known[d.Export] {
			m.known[d.Export], changed = now, true
		}
	}
	if !changed {
		return nil
	}
	b, err := json.Marshal(m.known)
	if err != nil {
		return err
	}
	text := fmt.Sprintf("<volumes>%s</volumes>", attribute(string(b)))
	return m.w.l.DomainSetMetadata(m.dom, int32(api.DomainMetadataElement), api.OptString{text}, api.OptString{noteKey}, api.OptString{noteURI}, api.DomainAffectLive)
}
