// This file describes the cluster calls that an operation makes, so that the API can check them
// against the cluster's access rules beforehand. The commands built here are never sent.

package api

import (
	"reflect"

	"github.com/cairnstore/cairn/proto/pb"
)

// rpc is a call to a metadata node or a host, in the form that the access rules check.
type rpc struct {
	method string
	req    any
}

func commandRPC(op any) rpc   { return rpc{"/cairn.v1.Meta/Do", command(op)} }
func queryRPC(q any) rpc      { return rpc{"/cairn.v1.Meta/Query", query(q)} }
func metaRPC(name string) rpc { return rpc{"/cairn.v1.Meta/" + name, nil} }
func hostRPC(name string) rpc { return rpc{"/cairn.v1.HostControl/" + name, nil} }

// command wraps a variant of the oneof in a pb.Command. query does the same for a pb.QueryRequest.
func command(op any) *pb.Command {
	c := &pb.Command{}
	setOneof(c, "Op", op)
	return c
}

func query(q any) *pb.QueryRequest {
	r := &pb.QueryRequest{}
	setOneof(r, "Q", q)
	return r
}

func setOneof(m any, field string, v any) {
	reflect.ValueOf(m).Elem().FieldByName(field).Set(reflect.ValueOf(v))
}
