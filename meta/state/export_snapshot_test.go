package state

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestExportsAreExemptFromQuotasButFew(t *testing.T) {
	c := ownersCluster(t, 3)
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme", SnapshotQuota: new(uint64(1))}))
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", Tenant: new("acme")}))
	c.snapFor("kept", "")
	for i := range MaxExportSnapshots {
		c.snapFor(fmt.Sprint("x", i), OwnerExport)
	}
	c.rejected(prepareFor(c.volume("v"), OwnerExport), status.TooBig, "exports")
	c.rejected(changeHolds("x0", "forever", ""), status.Invalid, "cannot be kept")
	c.rejected(cloneOf("v", "x0", "clone"), status.Invalid, "cannot be kept")
	c.rejected(commandOf(&pb.UpdateSnapshot{Volume: "v", Name: "x0", Owner: new("")}), status.Invalid, "cannot be kept")
	c.rejected(commandOf(&pb.UpdateSnapshot{Volume: "v", Name: "kept", Owner: new(OwnerExport)}), status.Invalid)
	c.ok(commandOf(&pb.UpdateSnapshot{Volume: "v", Name: "x1", Owner: new(OwnerExport)}))
	c.ok(deleteSnap("v", "x0"))
	if got := Exports(c.kv); len(got) != MaxExportSnapshots-1 || got[0].Snapshot != "x1" || got[0].Renewals != 1 || tenantNamed(c.kv, "acme").Snapshots != 1 {
		t.Errorf("the leases are %v, and the tenant is %v", got, tenantNamed(c.kv, "acme"))
	}
	c.ok(detachOf(c.volume("v")))
	c.ok(remove("v"))
	c.kv.Scan(exportLeases, nil, func(k, _ []byte) bool {
		t.Errorf("lease %x outlives its volume", k)
		return true
	})
}

func TestExportSnapshotsBeginWithVersion9(t *testing.T) {
	c := newCluster(t)
	c.raise(exportFormat - 1)
	c.ok(create("v"))
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(prepareFor(v, OwnerExport))
	cmd := nameCuts("x", &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
	cmd.GetNameSnapshots().Owner = OwnerExport
	c.rejected(cmd, status.Invalid, "not a valid owner")
}
