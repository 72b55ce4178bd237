package server

import (
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// addHealth adds each volume's health to a reply and its rows, if the request asks for it.
func (t *term) addHealth(tenant string, kv state.KV, req *pb.QueryRequest, rep *pb.QueryReply, rows []*state.Rows) error {
	if !req.WithHealth || !req.GetVolumes() && req.GetVolume() == "" {
		return nil
	}
	a, err := t.Assessor(kv, linux.SinceBoot())
	if err != nil {
		return err
	}
	a.ForTenant, a.WithLayouts = tenant != "", req.WithLayouts && tenant == ""
	if req.GetVolumes() {
		rows[0].WithHealth(a.Health)
	}
	for _, v := range rep.Volumes {
		if v.DeletedUnixNs == 0 {
			v.Health = a.Health(kv, v)
		}
	}
	return nil
}
