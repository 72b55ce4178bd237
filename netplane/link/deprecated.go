package link

import (
	"io"
	"net"
	"os"
	"time"
)

// tcpOptions are the methods of net.TCPConn that a Conn forwards to its socket. They return
// net.ErrClosed once the socket has moved to a loop.
type tcpOptions interface {
	SetKeepAliveConfig(net.KeepAliveConfig) error

	// Deprecated: Use SyscallConn.
	CloseRead() error
	// Deprecated: Use SyscallConn.
	CloseWrite() error
	// Deprecated: Use SyscallConn.
	File() (*os.File, error)
	// Deprecated: Use SyscallConn.
	MultipathTCP() (bool, error)
	// Deprecated: Use SetKeepAliveConfig.
	SetKeepAlive(bool) error
	// Deprecated: Use SetKeepAliveConfig.
	SetKeepAlivePeriod(time.Duration) error
	// Deprecated: Use SyscallConn.
	SetLinger(seconds int) error
	// Deprecated: Use SyscallConn.
	SetNoDelay(bool) error
	// Deprecated: Use SyscallConn.
	SetReadBuffer(bytes int) error
	// Deprecated: Use SyscallConn.
	SetWriteBuffer(bytes int) error
}

// tcpCopies gives a Conn the two methods of net.TCPConn that it cannot forward, because the data
// would bypass the stall monitor and the loop.
type tcpCopies struct{ conn *Conn }

// ReadFrom implements io.ReaderFrom.
//
// Deprecated: Use [io.Copy].
func (c tcpCopies) ReadFrom(r io.Reader) (int64, error) {
	return io.Copy(struct{ io.Writer }{c.conn}, r)
}

// WriteTo implements io.WriterTo.
//
// Deprecated: Use [io.Copy].
func (c tcpCopies) WriteTo(w io.Writer) (int64, error) {
	return io.Copy(w, struct{ io.Reader }{c.conn})
}
