// This file checks that `cairn status` never reports a better state than the true one.

package lifecycle

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Exit statuses of `status --exit-code`.
const (
	statusWarning  = 1
	statusCritical = 2
)

// healths are the states of a volume, from good to bad.
var healths = []string{"healthy", "degraded", "unavailable"}

// A verdict is the minimum severity that the cluster must report.
type verdict struct {
	status  int
	volumes map[string]string // health by name
	because string
}

// checkStatus checks that the reported status reflects that a host is down.
func (r *round) checkStatus(ctx context.Context) error {
	least, err := r.outage(ctx)
	if err != nil || fmt.Sprint(least) == r.admitted {
		return err
	}
	r.admitted = fmt.Sprint(least)
	return r.admits(ctx, func() (verdict, error) { return r.outage(ctx) })
}

// outage works out what the host that is down means for each volume.
func (r *round) outage(ctx context.Context) (verdict, error) {
	least := verdict{volumes: map[string]string{}, because: r.down.name + " is down"}
	if !slices.Contains(r.outOfService(), r.down.name) {
		least.status = statusWarning
	}
	for _, v := range r.byAge() {
		replica, only, err := r.exposure(ctx, v, r.down.name)
		switch {
		case err != nil:
			return least, err
		case v.HolderHost == r.down.name && !v.Maintenance && !v.Borrowed:
			least.volumes[v.Name], least.status = "unavailable", statusCritical
			least.because += ", and " + v.Name + " is attached there"
		case v.DeletedUnixNs > 0 || v.ShrunkFrom > 0: // chunks beyond the end may be all that the host has
		case only:
			least.volumes[v.Name] = "unavailable"
		case replica:
			least.volumes[v.Name] = "degraded"
		}
	}
	return least, nil
}

// checkServed requires each attached volume to be served by its host, or reported as unavailable.
func (r *round) checkServed(ctx context.Context, d *daemon) error {
	return r.admits(ctx, func() (verdict, error) {
		least := verdict{volumes: map[string]string{}}
		for _, id := range sortedKeys(r.model.volumes) {
			if name := r.model.volumes[id].name; r.holder(id) == d.name && !r.serves(ctx, d, name) {
				least.volumes[name], least.status, least.because = "unavailable", statusCritical, d.name+" does not serve "+name
			}
		}
		return least, nil
	})
}

// admits waits until status and the list of volumes are no better than a verdict.
func (r *round) admits(ctx context.Context, judge func() (verdict, error)) error {
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		least, err := judge()
		if err != nil {
			return err
		}
		if least.status > 0 {
			res, err := r.cairn(ctx, nil, "status", "--exit-code")
			if err != nil {
				return final(err)
			}
			if res.status < least.status {
				return violated(truth, "%s, and `status --exit-code` ends with %d instead of %d: %s", least.because, res.status, least.status, firstLine(res.out))
			}
		}
		if len(least.volumes) == 0 {
			return nil
		}
		listed, err := r.healthOfVolumes(ctx)
		for name, want := range least.volumes {
			if got, ok := listed[name]; ok && slices.Index(healths, got) < slices.Index(healths, want) {
				return violated(truth, "%s, and `volume ls` calls %s %s instead of %s", least.because, name, got, want)
			}
		}
		return err
	})
}

// healthOfVolumes returns the state that `volume ls` gives each volume.
func (r *round) healthOfVolumes(ctx context.Context) (map[string]string, error) {
	out, err := r.must(ctx, "volume", "ls", "-o", "json")
	if err != nil {
		return nil, err
	}
	var volumes []struct{ Name, Health, State string }
	if err := json.Unmarshal([]byte(out), &volumes); err != nil {
		return nil, fmt.Errorf("`volume ls -o json`: %w", err)
	}
	listed := map[string]string{}
	for _, v := range volumes {
		switch {
		case v.Health != "":
			listed[v.Name] = v.Health
		case strings.Contains(v.State, "degraded"): // releases without "health" say it there
			listed[v.Name] = "degraded"
		default:
			listed[v.Name] = "healthy"
		}
	}
	return listed, nil
}

// checkRecovered requires a cluster without faults to report itself healthy, with no background
// work left.
func (r *round) checkRecovered(ctx context.Context) error {
	if err := r.returnToService(ctx); err != nil {
		return err
	}
	return r.eventually(ctx, func() error {
		res, err := r.cairn(ctx, nil, "status", "--exit-code")
		if err != nil {
			return final(err)
		}
		if res.status >= statusCritical && !r.onlyRecallsErrors(res) || strings.Contains(res.out, "  running  ") {
			return violated(truth, "all machines work, and `status --exit-code` ends with %d: %s", res.status, res.out)
		}
		listed, err := r.healthOfVolumes(ctx)
		for name, health := range listed {
			if health != "healthy" && r.roomFor(int(r.volumes[name].GetReplicas())) {
				return violated(truth, "all machines work, and %s stays %s: %s", name, health, res.out)
			}
		}
		return err
	})
}

// onlyRecallsErrors reports whether all critical findings of `cairn status` are about requests that a sick
// disk has failed. Those stay for an hour, because the guest may need attention. A metadata node that
// is lost permanently is rightly reported too, and so are the backups that the round has damaged.
func (r *round) onlyRecallsErrors(res result) bool {
	out, recalled := "\n"+res.out, 0
	for _, name := range r.failedExports {
		recalled += strings.Count(out, "\n!! volume "+name+": client requests failed with I/O errors")
	}
	if r.repositoryDamaged {
		recalled += strings.Count(out, "\n!! repository "+registered+" has ")
		recalled += strings.Count(out, "\n!! policy "+policyName+": a check found a wrong backup of ")
	}
	if r.lostMeta != "" {
		recalled += strings.Count(out, "\n!! metadata node "+r.lostMeta+" is unreachable")
	}
	return res.status == statusCritical && recalled > 0 && recalled == strings.Count(out, "\n!! ")
}

// independentOf lists the volumes for which `volume show` does not name a key. Those that read
// through snapshots or an origin are left out: releases differ in where they name such keys.
func (r *round) independentOf(ctx context.Context, key string) (ids []string, err error) {
	for _, id := range sortedKeys(r.model.volumes) {
		if v := r.usable(id); v != nil && r.seen(id).Origin == nil && len(snapshotsOf(r.seen(id))) == 0 {
			out, err := r.insist(ctx, "volume", "show", v.name, "-o", "json")
			if err != nil {
				return nil, err
			}
			if !strings.Contains(out, `"`+key+`"`) {
				ids = append(ids, id)
			}
		}
	}
	return ids, nil
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line
}

// awaitFinding waits until `cairn status` reports a fault with the given code.
func (r *round) awaitFinding(ctx context.Context, code, fault string) error {
	return r.eventually(ctx, func() error {
		res, err := r.cairn(ctx, nil, "status", "-o", "json")
		if err != nil || strings.Contains(res.out, `"`+code+`"`) {
			return final(err)
		}
		return violated(truth, "%s, and `status` does not say so", fault)
	})
}
