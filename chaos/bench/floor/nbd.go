// This file implements as much of NBD as fio needs. It shares no code with cairn's NBD server, so
// that a change there cannot move the baseline.

package main

import (
	"io"
	"slices"
)

const (
	greeting         = "NBDMAGICIHAVEOPT\x00\x03" // fixed newstyle, no zeroes
	optionGo         = 7
	optionReplyMagic = 0x3e889045565a9
	replyAck         = 1
	replyInfo        = 3
	replyUnsupported = 1<<31 | 1
	infoExport       = 0
	infoBlockSize    = 3
	exportFlags      = 1 | 4 | 8 // has flags, flush, FUA

	requestBytes = 28
	replyMagic   = 0x67446698
	commandRead  = 0
	commandWrite = 1
	commandFlush = 3
	flagFUA      = 1
	maxLength    = 32 << 20
)

// negotiate refuses every option but NBD_OPT_GO.
func negotiate(c io.ReadWriter, size uint64) error {
	var header [16]byte
	if _, err := io.WriteString(c, greeting); err != nil {
		return err
	}
	if _, err := io.ReadFull(c, header[:4]); err != nil { // the client's flags
		return err
	}
	for {
		if _, err := io.ReadFull(c, header[:]); err != nil {
			return err
		}
		if _, err := io.CopyN(io.Discard, c, int64(order.Uint32(header[12:]))); err != nil {
			return err
		}
		option := order.Uint32(header[8:])
		var out []byte
		reply := func(kind uint32, body []byte) {
			out = append(appendWords(order.AppendUint64(out, optionReplyMagic), option, kind, uint32(len(body))), body...)
		}
		if option == optionGo {
			reply(replyInfo, order.AppendUint16(order.AppendUint64([]byte{0, infoExport}, size), exportFlags))
			reply(replyInfo, appendWords([]byte{0, infoBlockSize}, blockBytes, blockBytes, maxLength))
			reply(replyAck, nil)
		} else {
			reply(replyUnsupported, nil)
		}
		if _, err := c.Write(out); err != nil || option == optionGo {
			return err
		}
	}
}

func appendWords(b []byte, words ...uint32) []byte {
	for _, w := range words {
		b = order.AppendUint32(b, w)
	}
	return b
}

// client is an NBD connection. A write's blocks are replicated as they arrive.
type client struct {
	socket
	replies []byte

	// The current request.
	cookie, offset uint64
	missing        uint64 // bytes of a write that have not arrived
	fua            bool
}

// handleRequests handles what has arrived. It returns false to end the connection.
func (c *client) handleRequests(g *gateway) bool {
	for c.receiveData(g); c.missing == 0 && len(c.unread) >= requestBytes; c.receiveData(g) {
		h := c.unread
		c.unread = h[requestBytes:]
		c.fua, c.cookie, c.offset = order.Uint16(h[4:])&flagFUA != 0, order.Uint64(h[8:]), order.Uint64(h[16:])
		command, length := order.Uint16(h[6:]), uint64(order.Uint32(h[24:]))
		switch {
		case command == commandFlush:
			g.await(c.cookie, true)
		case (c.offset|length)%blockBytes != 0 || length == 0 || c.offset > g.size || length > min(g.size-c.offset, maxLength):
			return false
		case command == commandRead && g.direct != nil:
			g.direct.start(c, int(length))
		case command == commandRead:
			c.read(g.log, int(length))
		case command == commandWrite:
			c.missing = length
		default:
			return false
		}
	}
	return true
}

// receiveData writes the blocks of the current write that have arrived.
func (c *client) receiveData(g *gateway) {
	n := min(c.missing, uint64(len(c.unread))/blockBytes*blockBytes)
	if n == 0 {
		return
	}
	g.write(c.offset/blockBytes, c.unread[:n])
	c.offset, c.missing, c.unread = c.offset+n, c.missing-n, c.unread[n:]
	if c.missing == 0 {
		g.await(c.cookie, c.fua)
	}
}

func (c *client) read(log *log, length int) {
	c.reply(c.cookie)
	at := len(c.replies)
	c.replies = slices.Grow(c.replies, length)[:at+length]
	log.read(c.offset/blockBytes, c.replies[at:], log.fetchBuffered)
	log.verifyRead(c.offset/blockBytes, c.replies[at:], log.tail)
	if len(c.replies) >= recordBytes/4 { // let the client work on these meanwhile
		c.sendReplies()
	}
}

func (c *client) reply(cookie uint64) {
	c.replies = order.AppendUint64(appendWords(c.replies, replyMagic, 0), cookie)
}

func (c *client) sendReplies() {
	c.send(c.replies)
	c.replies = c.replies[:0]
}
