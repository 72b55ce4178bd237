// This file implements the replication protocol and the replica's side of it.
//
// A link carries encrypted records. The gateway's records hold frames: either a block's number,
// checksum and data, or flushFrame. A replica's records hold the number of frames that it has completed.

package main

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"net"
)

const (
	recordBytes = 128 << 10 // a record is sent once it has this size
	flushFrame  = ^uint64(0)
)

var order = binary.BigEndian

// aead is here only for its cost.
var aead = must(cipher.NewGCM(must(aes.NewCipher(make([]byte, 32)))))

// nonce counts the records in one direction.
type nonce [12]byte

func (n *nonce) next() []byte {
	order.PutUint64(n[:], order.Uint64(n[:])+1)
	return n[:]
}

// link is a connection between the gateway and a replica.
type link struct {
	socket
	out            []byte
	sent, received nonce
}

func newLink(c net.Conn) *link { return &link{socket: newSocket(c)} }

func (l *link) sendRecord(text []byte) {
	l.out = aead.Seal(order.AppendUint32(l.out[:0], uint32(len(text)+aead.Overhead())), l.sent.next(), text, nil)
	l.send(l.out)
}

// nextRecord decrypts the next record in place. It returns nil if that has not fully arrived.
func (l *link) nextRecord() []byte {
	if len(l.unread) < 4 || len(l.unread) < 4+int(order.Uint32(l.unread)) {
		return nil
	}
	sealed := l.unread[4:][:order.Uint32(l.unread)]
	l.unread = l.unread[4+len(sealed):]
	return must(aead.Open(sealed[:0], l.received.next(), sealed, nil))
}

// serveReplica appends what the gateway sends to the log, until the gateway exits.
func serveReplica(gateway *link, log *log) {
	poll, ack := newPoller(gateway.fd), make([]byte, 8)
	gateway.sendRecord(ack)
	var frames uint64
	for poll.wait(); gateway.fill(); poll.wait() {
		flush := false
		for b := gateway.nextRecord(); b != nil; b = gateway.nextRecord() {
			for ; len(b) > 0; frames++ {
				block := order.Uint64(b)
				if b = b[8:]; block == flushFrame {
					flush = true
					continue
				}
				sum, data := order.Uint32(b), b[4:][:blockBytes]
				check(verify(block, sum, data))
				log.add(block, sum, data)
				b = b[4+blockBytes:]
			}
		}
		if flush {
			log.sync()
		}
		if frames != order.Uint64(ack) {
			order.PutUint64(ack, frames)
			gateway.sendRecord(ack)
		}
	}
}
