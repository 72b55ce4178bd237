package platform

import (
	"encoding/json"
	"errors"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
)

// servers has what KVM offers on real servers, as the difference from a model of QEMU 7.2, and without
// features that none of its models has. The source is the CPU data that the libvirt project collects. The
// 4th-generation EPYC and the 5th-generation Xeon are newer than that QEMU.
var servers = map[string]struct{ vendor, like, differs string }{
	"Xeon E5-2650 v4":    {cpuspec.Intel, "Broadwell-v1", "pdpe1gb"}, // before the microcode against Spectre
	"Xeon Gold 6152":     {cpuspec.Intel, "Skylake-Server-v2", "umip xsaves ssbd stibp ibpb amd-ssbd amd-stibp ibrs arch-capabilities pschange-mc-no skip-l1dfl-vmentry"},
	"Xeon Platinum 9242": {cpuspec.Intel, "Cascadelake-Server-v2", "umip xsaves md-clear stibp ibpb amd-ssbd pschange-mc-no tsx-ctrl"},
	"Xeon Gold 6530":     {cpuspec.Intel, "Icelake-Server-v6", "avx512-bf16 md-clear stibp ibpb amd-ssbd amd-stibp ibrs tsx-ctrl -taa-no"},
	"EPYC 7502":          {cpuspec.AMD, "EPYC-Rome-v1", amdExtras},
	"EPYC 7713":          {cpuspec.AMD, "EPYC-Milan-v1", amdExtras + " vaes vpclmulqdq -ibrs -svme-addr-chk"},
	"EPYC 9334": {cpuspec.AMD, "EPYC-Milan-v1", amdExtras + " vaes vpclmulqdq gfni la57 avx512f avx512dq avx512cd avx512bw avx512vl avx512ifma" +
		" avx512vbmi avx512vbmi2 avx512vnni avx512bitalg avx512-vpopcntdq avx512-bf16"},
}

const amdExtras = "x2apic tsc-deadline spec-ctrl ssbd stibp amd-ssbd virt-ssbd arch-capabilities mds-no pschange-mc-no rdctl-no skip-l1dfl-vmentry"

// installedModels returns the versioned models of the installed QEMU.
func installedModels(t *testing.T) map[string]cpuProps {
	testenv.Programs(t, QEMU)
	cmd := exec.CommandContext(t.Context(), QEMU, "-nodefaults", "-display", "none", "-machine", "none", "-accel", "tcg", "-qmp", "stdio")
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	m, all := monitor{json.NewEncoder(in), json.NewDecoder(out)}, map[string]cpuProps{}
	var models []cpuDefinition
	err := errors.Join(inErr, outErr, cmd.Start(), m.call("qmp_capabilities", nil, nil), m.call("query-cpu-definitions", nil, &models))
	for _, c := range models {
		if err == nil && versionedCPU().MatchString(c.Name) {
			all[c.Name], err = m.expand(c.Name)
		}
	}
	if err := errors.Join(err, m.call("quit", nil, nil), cmd.Wait()); err != nil {
		t.Fatal(err)
	}
	return all
}

// serverPlatform returns what a server reports, after further changes to its features.
func serverPlatform(t *testing.T, models map[string]cpuProps, name, changes string) *pb.HostPlatform {
	s := servers[name]
	host := maps.Clone(models[s.like])
	host["vendor"] = s.vendor
	for f := range strings.FieldsSeq("vme " + s.differs + " " + changes) {
		host[strings.TrimPrefix(f, "-")] = f[0] != '-'
	}
	var definitions []cpuDefinition
	for name, props := range models {
		definitions = append(definitions, cpuDefinition{Name: name, Unavailable: slices.DeleteFunc(props.features(true), func(f string) bool { return host[f] == true })})
	}
	p := &pb.HostPlatform{Accelerator: cpuspec.KVM}
	if err := setCPUs(p, host, definitions, func(name string) (cpuProps, error) { return models[name], nil }); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestDefaultCPUOfRealServers(t *testing.T) {
	models := installedModels(t)
	for _, c := range []struct{ hosts, model, has, lacks string }{
		{"Xeon E5-2650 v4", "Broadwell-", "pcid", "spec-ctrl"},
		{"Xeon Gold 6152", "Skylake-Server-", "ssbd stibp spec-ctrl", "md-clear mds-no"},
		{"Xeon Platinum 9242", "Cascadelake-Server-", "md-clear mds-no ibrs-all", ""},
		{"Xeon Gold 6530", "Icelake-Server-", "md-clear sha-ni fsrm", ""},
		{"EPYC 7502", "EPYC-Rome-", "ibpb amd-ssbd virt-ssbd", "arch-capabilities"},
		{"EPYC 7713", "EPYC-Rome-", "ibpb amd-stibp pcid", "ibrs"},
		{"EPYC 9334", "EPYC-Milan-", "ibrs sha-ni", "arch-capabilities"},
		{"Xeon Gold 6530, Xeon Gold 6152, Xeon Platinum 9242", "Skylake-Server-", "ssbd", "md-clear mds-no"},
		{"Xeon Gold 6530, EPYC 7502", "Icelake-Server-", "md-clear", "virt-ssbd"},
		{"EPYC 9334, Xeon Gold 6152, EPYC 7502", "EPYC-Rome-", "virt-ssbd", "ibrs pcid"},
	} {
		names := strings.Split(c.hosts, ", ")
		var hosts []*pb.HostPlatform
		for _, name := range names {
			hosts = append(hosts, serverPlatform(t, models, name, ""))
		}
		model, flags := cpuspec.Default(hosts[0], hosts, nil)
		sees := func(f string) bool {
			return slices.Contains(flags, "+"+f) || models[model][f] == true && !slices.Contains(flags, "-"+f)
		}
		if !strings.HasPrefix(model, c.model) || slices.ContainsFunc(strings.Fields(c.lacks+" hle rtm"), sees) || len(slices.DeleteFunc(strings.Fields(c.has), sees)) > 0 {
			t.Errorf("%s: %s %v", c.hosts, model, flags)
		}
		for _, name := range names {
			why := cpuspec.Lacks(serverPlatform(t, models, name, "-hle -rtm -taa-no -tsx-ctrl"), model, flags)
			if (why == "") != (servers[name].vendor == servers[names[0]].vendor) {
				t.Errorf("%s: once TSX is switched off, %s on the %s gives %q", c.hosts, model, name, why)
			}
		}
	}
}

// A hypervisor hides a feature that every EPYC model has.
func TestDefaultCPUWithoutAModelOfTheVendor(t *testing.T) {
	models := installedModels(t)
	model, flags := cpuspec.Default(serverPlatform(t, models, "EPYC 7502", "-osvw"), nil, nil)
	if models[model]["avx"] != true || !slices.Contains(flags, "+amd-ssbd") {
		t.Errorf("%s %v", model, flags)
	}
}

// Newer versions of QEMU report these flags on the CPUs that need them.
func TestDefaultCPUCanClearBuffers(t *testing.T) {
	models := installedModels(t)
	affected, newer := serverPlatform(t, models, "Xeon Gold 6530", "fb-clear rfds-clear"), serverPlatform(t, models, "Xeon Gold 6530", "")
	for _, f := range []string{"+fb-clear", "+rfds-clear"} {
		if _, flags := cpuspec.Default(affected, nil, nil); !slices.Contains(flags, f) {
			t.Errorf("all hosts have %s, but the default is %v", f, flags)
		}
		if _, flags := cpuspec.Default(affected, []*pb.HostPlatform{newer}, nil); slices.Contains(flags, f) {
			t.Errorf("a host lacks %s, but the default is %v", f, flags)
		}
	}
}
