// This file implements the server's side of option negotiation.

package nbd

import (
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Export describes an export as the client sees it.
type Export struct {
	Name        string
	Description string
	Size        uint64
	Flags       uint16
	MinBlock    uint32 // 0 if the server does not report it
	PreferBlock uint32
	MaxBlock    uint32
	Binding     ids.Binding // only from a server of cairn
}

// Next tells the server what to do after an option.
type Next uint8

// The values of Next.
const (
	NextOption   Next = iota // send the reply, read the next option
	NextTLS                  // send the reply, then do the TLS handshake and reset the negotiated state
	NextTransmit             // send the reply, then serve Negotiation.Chosen
	NextClose                // send the reply, then close
)

// TLSRule is the TLS policy and state of a connection.
type TLSRule uint8

// The values of TLSRule.
const (
	TLSNone     TLSRule = iota // not configured: STARTTLS is refused
	TLSOffered                 // optional
	TLSRequired                // only STARTTLS and ABORT are allowed before TLS
	TLSActive                  // the connection already uses TLS
)

// Negotiation is the server's side of one handshake, as a state machine. Option takes a client's
// option and returns the reply.
type Negotiation struct {
	TLS    TLSRule
	List   func() []string
	Lookup func(name string) (Export, error) // error kinds: NotFound, Permission, Shutdown, ...

	NoZeroes   bool   // negotiated in the client flags
	Structured bool   // negotiated: READ and BLOCK_STATUS get structured replies
	Chosen     Export // set with NextTransmit
	AllocID    uint32 // context ID of base:allocation in transmission; 0 if not selected

	// These are set before Lookup is called.
	ForContexts  bool        // it is called for metadata contexts, before a client says what follows
	KeepsBinding bool        // the client keeps its binding itself
	Resumed      ids.Binding // the one that it has sent

	metaExport string // the export that SET_META_CONTEXT named
	metaID     uint32
}

// ClientFlags processes the four bytes that the client sends after the greeting.
func (n *Negotiation) ClientFlags(b []byte) error {
	if len(b) < ClientFlagsSize {
		return status.Errorf(status.Invalid, "the client's flags are truncated")
	}
	flags := be.Uint32(b)
	if flags&^uint32(FlagFixedNewstyle|FlagNoZeroes) != 0 {
		return status.Errorf(status.Unsupported, "the client set unknown handshake flags %#x", flags)
	}
	n.NoZeroes = flags&uint32(FlagNoZeroes) != 0
	if flags&uint32(FlagFixedNewstyle) == 0 { // such a client cannot negotiate TLS
		if n.TLS == TLSRequired {
			return status.Errorf(status.Permission, "the client is too old for TLS, which this server requires")
		}
		n.TLS = TLSNone
	}
	return nil
}

// Option processes one option and appends the reply to out.
func (n *Negotiation) Option(id uint32, data, out []byte) ([]byte, Next) {
	if n.TLS == TLSRequired && id != OptStartTLS && id != OptAbort {
		if id == OptExportName { // this option has no error reply
			return out, NextClose
		}
		return refuse(out, id, RepErrTLSReqd, "this server requires TLS: send STARTTLS first"), NextOption
	}
	switch id {
	case OptExportName:
		return n.exportName(data, out)
	case OptAbort:
		return AppendReply(out, id, RepAck, nil), NextClose
	case OptList:
		return n.list(data, out), NextOption
	case OptStartTLS:
		return n.startTLS(data, out)
	case OptInfo, OptGo:
		return n.info(id, data, out)
	case OptStructured:
		if len(data) != 0 {
			return refuse(out, id, RepErrInvalid, "this option has no data"), NextOption
		}
		n.Structured = true
		return AppendReply(out, id, RepAck, nil), NextOption
	case OptListMeta, OptSetMeta:
		return n.meta(id, data, out), NextOption
	case OptResume:
		return n.resume(data, out), NextOption
	default:
		return AppendReply(out, id, RepErrUnsup, nil), NextOption
	}
}

// exportName handles EXPORT_NAME, the legacy way to enter transmission. Its reply has no header and
// cannot carry an error:
//
//	0  u64 size   8  u16 flags   10  124 zero bytes, unless NO_ZEROES
func (n *Negotiation) exportName(data, out []byte) ([]byte, Next) {
	if len(data) > MaxName {
		return out, NextClose
	}
	x, err := n.Lookup(string(data))
	if err != nil {
		return out, NextClose
	}
	n.choose(x)
	out = be.AppendUint64(out, n.Chosen.Size)
	out = be.AppendUint16(out, n.Chosen.Flags)
	if !n.NoZeroes {
		out = append(out, make([]byte, 124)...)
	}
	return out, NextTransmit
}

// choose selects the export. DF applies only to structured replies, and a context that was selected
// for another export is discarded.
func (n *Negotiation) choose(x Export) {
	n.Chosen = n.visible(x)
	n.AllocID = 0
	if n.Structured && n.metaExport == x.Name {
		n.AllocID = n.metaID
	}
}

func (n *Negotiation) visible(x Export) Export {
	if n.Structured {
		x.Flags |= SendDF
	}
	return x
}

func (n *Negotiation) list(data, out []byte) []byte {
	if len(data) != 0 {
		return refuse(out, OptList, RepErrInvalid, "this option has no data")
	}
	for _, name := range n.List() {
		out = AppendReply(out, OptList, RepServer, appendString(nil, name))
	}
	return AppendReply(out, OptList, RepAck, nil)
}

func (n *Negotiation) startTLS(data, out []byte) ([]byte, Next) {
	switch {
	case len(data) != 0:
		return refuse(out, OptStartTLS, RepErrInvalid, "this option has no data"), NextOption
	case n.TLS == TLSActive:
		return refuse(out, OptStartTLS, RepErrInvalid, "TLS is already on"), NextOption
	case n.TLS == TLSNone:
		return refuse(out, OptStartTLS, RepErrPolicy, "this server has no certificate"), NextOption
	}
	return AppendReply(out, OptStartTLS, RepAck, nil), NextTLS
}

// Secured returns the state after a TLS handshake. Everything negotiated in clear text is
// discarded, except the client's flags, which are not sent again.
func (n *Negotiation) Secured() *Negotiation {
	return &Negotiation{TLS: TLSActive, List: n.List, Lookup: n.Lookup, NoZeroes: n.NoZeroes}
}

func (n *Negotiation) info(id uint32, data, out []byte) ([]byte, Next) {
	name, infos, err := parseInfoRequest(data)
	if err != nil {
		return refuseErr(out, id, err), NextOption
	}
	n.KeepsBinding = n.KeepsBinding || slices.Contains(infos, InfoBinding)
	x, err := n.Lookup(name)
	if err != nil {
		return refuseErr(out, id, err), NextOption
	}
	v := n.visible(x)
	b := be.AppendUint16(nil, InfoExport)
	b = be.AppendUint64(b, v.Size)
	b = be.AppendUint16(b, v.Flags)
	out = AppendReply(out, id, RepInfo, b)
	for _, want := range infos {
		switch want {
		case InfoName:
			out = AppendReply(out, id, RepInfo, append(be.AppendUint16(nil, InfoName), v.Name...))
		case InfoDescription:
			if v.Description != "" {
				out = AppendReply(out, id, RepInfo, append(be.AppendUint16(nil, InfoDescription), v.Description...))
			}
		case InfoBinding:
			if v.Binding.Known() {
				out = AppendReply(out, id, RepInfo, AppendBinding(be.AppendUint16(nil, InfoBinding), v.Binding))
			}
		}
	}
	// Sent even if not requested, so that clients that understand it respect the maximum.
	b = be.AppendUint16(nil, InfoBlockSize)
	b = be.AppendUint32(b, MinBlock)
	b = be.AppendUint32(b, PreferBlock)
	b = be.AppendUint32(b, MaxPayload)
	out = AppendReply(out, id, RepInfo, b)
	out = AppendReply(out, id, RepAck, nil)
	if id == OptInfo {
		return out, NextOption
	}
	n.choose(x)
	return out, NextTransmit
}

// meta lists or selects metadata contexts. A SET clears the previous selection, even if it fails.
func (n *Negotiation) meta(id uint32, data, out []byte) []byte {
	if id == OptSetMeta {
		n.metaExport, n.metaID = "", 0
	}
	name, queries, err := parseMetaRequest(data)
	if err != nil {
		return refuseErr(out, id, err)
	}
	if !n.Structured {
		return refuse(out, id, RepErrInvalid, "metadata contexts need structured replies: negotiate them first")
	}
	n.ForContexts = true
	x, err := n.Lookup(name)
	n.ForContexts = false
	if err != nil {
		return refuseErr(out, id, err)
	}
	match := id == OptListMeta && len(queries) == 0
	for _, q := range queries {
		if q == ContextAllocation || (id == OptListMeta && q == contextNamespace) {
			match = true
		}
	}
	if match {
		ctx := uint32(0) // a listing carries no ID
		if id == OptSetMeta {
			ctx = contextAllocID
			n.metaExport, n.metaID = x.Name, ctx // x.Name also matches the default export by its real name
		}
		out = AppendReply(out, id, RepMetaContext, append(be.AppendUint32(nil, ctx), ContextAllocation...))
	}
	return AppendReply(out, id, RepAck, nil)
}

func refuse(out []byte, id, reply uint32, text string) []byte {
	return AppendReply(out, id, reply, []byte(text))
}

// refuseErr appends the error reply that corresponds to err's kind.
func refuseErr(out []byte, id uint32, err error) []byte {
	reply := RepErrInvalid
	switch status.Of(err) {
	case status.NotFound:
		reply = RepErrUnknown
	case status.Permission, status.Held, status.Fenced:
		reply = RepErrPolicy
	case status.Shutdown, status.Unavailable, status.Timeout:
		reply = RepErrShutdown
	case status.TooBig:
		reply = RepErrTooBig
	case status.Invalid:
	default:
		reply = RepErrPlatform
	}
	text := err.Error()
	if len(text) > MaxErrText {
		text = strings.ToValidUTF8(text[:MaxErrText], "")
	}
	return refuse(out, id, reply, text)
}

// ReadInfo decodes one INFO reply into x. Unknown information types are skipped, as the protocol
// requires.
func (x *Export) ReadInfo(b []byte) (err error) {
	if len(b) < 2 {
		return status.Errorf(status.Invalid, "an information reply of %d bytes has no type", len(b))
	}
	kind, b := be.Uint16(b), b[2:]
	switch {
	case kind == InfoExport && len(b) == 10:
		x.Size, x.Flags = be.Uint64(b), be.Uint16(b[8:])
	case kind == InfoName:
		x.Name = string(b)
	case kind == InfoDescription:
		x.Description = string(b)
	case kind == InfoBlockSize && len(b) == 12:
		x.MinBlock, x.PreferBlock, x.MaxBlock = be.Uint32(b), be.Uint32(b[4:]), be.Uint32(b[8:])
	case kind == InfoBinding:
		x.Binding, err = parseBinding(b)
	case kind == InfoExport || kind == InfoBlockSize:
		return status.Errorf(status.Invalid, "information of type %d has %d bytes", kind, len(b))
	}
	return err
}

// ReadOld decodes the reply to EXPORT_NAME, without its zeroes, into x.
func (x *Export) ReadOld(b []byte) {
	x.Size, x.Flags = be.Uint64(b), be.Uint16(b[8:])
}

// OldExportSize is the size of the reply to EXPORT_NAME without its 124 zeroes.
const OldExportSize = 10
