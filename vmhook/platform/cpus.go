// This file asks QEMU for its CPU models, and ranks them.

package platform

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
)

// versionedCPU matches the CPU models whose features never change.
var versionedCPU = lazy.Regexp(`-v\d+$`)

// missingMax is the most features that a host may lack of a model in HostPlatform.cpus.
const missingMax = 6

// brands are the words by which a model's description reveals its vendor. Under KVM, the property
// "vendor" of every model is that of the host.
var brands = map[string][]string{cpuspec.Intel: {"Intel", "Westmere"}, cpuspec.AMD: {"AMD"}, cpuspec.Hygon: {"Hygon"}}

type cpuDefinition struct {
	Name        string
	AliasOf     string   `json:"alias-of"`
	Unavailable []string `json:"unavailable-features"`
}

// cpuProps are the properties of a CPU model.
type cpuProps map[string]any

// features returns the features that are on or off, sorted. Those of nested virtualization are
// omitted: they are numerous, and would make an older Intel model rank first.
func (props cpuProps) features(on bool) (names []string) {
	for name, value := range props {
		if value == on && !strings.HasPrefix(name, "vmx-") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (m monitor) expand(model string) (cpuProps, error) {
	var reply struct {
		Model struct{ Props cpuProps }
	}
	err := m.call("query-cpu-model-expansion", map[string]any{"type": "static", "model": map[string]string{"name": model}}, &reply)
	return reply.Model.Props, err
}

func (m monitor) describeCPUs(p *pb.HostPlatform) error {
	var models []cpuDefinition
	if err := m.call("query-cpu-definitions", nil, &models); err != nil {
		return err
	}
	own := "host"
	if p.Accelerator != cpuspec.KVM {
		own = "max"
	}
	host, err := m.expand(own)
	if err != nil {
		return err
	}
	return setCPUs(p, host, models, m.expand)
}

// setCPUs describes the host's CPU and the 64-bit models that it can run. The versioned models come
// first, best first, and their aliases follow.
func setCPUs(p *pb.HostPlatform, host cpuProps, models []cpuDefinition, expand func(string) (cpuProps, error)) error {
	p.CpuFlags, p.AbsentCpuFlags = strings.Join(host.features(true), " "), strings.Join(host.features(false), " ")
	sum := sha256.Sum256([]byte(p.CpuFlags))
	p.HostCpu = fmt.Sprintf("%v-%v-%v-%x", host["vendor"], host["family"], host["model"], sum[:4])
	rank := map[string]int{}
	for _, c := range models {
		if len(c.Unavailable) > missingMax || !versionedCPU().MatchString(c.Name) {
			continue
		}
		props, err := expand(c.Name)
		if err != nil {
			return err
		}
		if props["lm"] != true {
			continue
		}
		rank[c.Name] = rankOf(props)
		p.Cpus = append(p.Cpus, &pb.CPUModel{Name: c.Name, Missing: c.Unavailable,
			Tsx:    slices.DeleteFunc(slices.Clone(cpuspec.TSX), func(f string) bool { return props[f] != true }),
			Native: props["sse4.2"] == true && slices.ContainsFunc(brands[cpuspec.Vendor(p.HostCpu)], func(b string) bool { return strings.Contains(fmt.Sprint(props["model-id"]), b) })})
	}
	slices.SortFunc(p.Cpus, func(a, b *pb.CPUModel) int { return cmp.Or(rank[b.Name]-rank[a.Name], cmp.Compare(b.Name, a.Name)) })
	slices.SortFunc(models, func(a, b cpuDefinition) int { return cmp.Compare(a.Name, b.Name) })
	for _, c := range models {
		if i := slices.IndexFunc(p.Cpus, func(m *pb.CPUModel) bool { return m.Name == c.AliasOf }); i >= 0 {
			p.Cpus = append(p.Cpus, &pb.CPUModel{Name: c.Name, Missing: p.Cpus[i].Missing})
		}
	}
	for _, c := range p.Cpus {
		if len(c.Missing) == 0 {
			p.CpuModels = append(p.CpuModels, c.Name)
		}
	}
	p.Cpus = slices.DeleteFunc(p.Cpus, func(c *pb.CPUModel) bool { return !c.Native && len(c.Missing) == 0 }) // CpuModels says all
	return nil
}

// rankOf orders CPU models by their vector instructions, which guests' programs may require, and
// then by their number of features other than TSX.
func rankOf(props cpuProps) (rank int) {
	for _, f := range props.features(true) {
		switch {
		case slices.Contains([]string{"ssse3", "sse4.1", "sse4.2", "avx", "avx2", "avx512f"}, f):
			rank += 1000
		case !slices.Contains(cpuspec.TSX, f):
			rank++
		}
	}
	return rank
}
