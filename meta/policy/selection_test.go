package policy

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestNoTagHidesAVolumeFromAll(t *testing.T) {
	tag := func(name string) map[string]string { return map[string]string{name: "x"} }
	image := []*pb.Layer{{Name: "image"}}
	for v, want := range map[*pb.Volume]int{
		{Name: "db", Tags: tag("part-of")}:                                        1,
		{Name: "db", Tags: tag("part-of"), Unfinished: true}:                      1,
		{Name: "x.part", Tags: tag("part-of"), Unfinished: true, WriterHost: "a"}: 1,
		{Name: "x.part2", Tags: tag("part-of"), Unfinished: true}:                 0,
		{Name: "db", Tags: tag("cairn.image")}:                                    1,
		{Name: "db", Tags: tag("cairn.image"), Layers: image, WriterHost: "a"}:    1,
		{Name: "debian", Tags: tag("cairn.image"), Layers: image}:                 0,
		{Name: "db", Tags: tag("cairn.seed"), WriterHost: "a"}:                    1,
		{Name: "x-seed", Tags: tag("cairn.seed")}:                                 0,
	} {
		if got, _ := Select(&pb.ProtectionPolicy{Selector: &pb.PolicySelector{All: true}}, Inventory{Volumes: []*pb.Volume{v}}); len(got) != want {
			t.Errorf("of {%v}, --all selects %v", v, got)
		}
	}
}
