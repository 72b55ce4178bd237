package client

import "github.com/cairnstore/cairn/proto/pb"

// Notifier returns a client for the notifier of the metadata node at an API address.
func (c *Client) Notifier(addr string) (pb.NotifierClient, error) {
	conn, err := c.conn(addr)
	if err != nil {
		return nil, err
	}
	return pb.NewNotifierClient(conn), nil
}
