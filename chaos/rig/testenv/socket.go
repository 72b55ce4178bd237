package testenv

import "net"

// Listens reports whether a Unix socket accepts connections. Its file exists a moment before it does.
func Listens(socket string) bool {
	c, err := net.Dial("unix", socket)
	return err == nil && c.Close() == nil
}
