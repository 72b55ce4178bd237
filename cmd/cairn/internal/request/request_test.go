package request

import (
	"encoding/json"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

type limits struct {
	Rate  *uint64 `json:"rate" flag:"rate,rate" doc:"limit, such as 1M or 2G; not with --replicas or --other, a--rate, \"x --rate\""`
	Burst uint32  `json:"burstMs" flag:"burst,ms"`
}

type example struct {
	Name, Snapshot string
	limits
	Replicas uint32            `json:"copies" flag:"replicas" default:"3"`
	Keep     Span              `json:"keep" flag:"keep" default:"24h"`
	Wait     int64             `json:"waitMs" flag:"wait,ms"`
	Key      *string           `json:"key" flag:"encrypt,joined"`
	On       *bool             `json:"on" flag:"on"`
	Hosts    *[]string         `json:"hosts" flag:"host,list"`
	Notes    []string          `json:"notes" flag:"note"`
	Tags     map[string]string `json:"tags" flag:"tag"`
	Parents  map[uint32]uint32 `json:"parents" flag:"parent"`
}

func fromFlags(words ...string) (r example, err error) {
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	for o := range Options(&r) {
		if o.Flag != "" {
			set.AddFlag(o.NewFlag())
		}
	}
	err = set.Parse(words)
	return r, err
}

func TestBodyAndItsCommandLineGiveTheSameRequest(t *testing.T) {
	for body, want := range map[string]string{
		`{}`:                        "",
		`{"copies": 0, "keep": ""}`: "",
		`{"keep": "0", "rate": 0, "key": "k", "on": false, "hosts": []}`: "--rate 0 --keep 0s --encrypt=k --on=false --host ",
		`{"rate": 1048576, "burstMs": 1500, "waitMs": -1, "copies": 2}`:  "--rate 1M --burst 1.5s --replicas 2 --wait=-1ms",
		`{"hosts": ["a", "b,c"], "notes": ["x,y"], "on": true}`:          `--on --host a --host "b,c" --note x,y`,
		`{"tags": {"b": "1,c=2", "a": ""}, "parents": {"7": 3}}`:         "--tag a= --tag b=1,c=2 --parent 7=3",
	} {
		var r example
		if err := Decode(&r, func() error { return json.Unmarshal([]byte(body), &r) }); err != nil {
			t.Fatal(err)
		}
		words := Words("", &r)
		if got := strings.Join(words, " "); got != want || AnyFlag(&r) != (want != "") {
			t.Errorf("%s gives %q, want %q", body, got, want)
		}
		if again, err := fromFlags(words...); err != nil || !reflect.DeepEqual(again, r) {
			t.Errorf("%q gives %+v, %v; want %+v", words, again, err, r)
		}
	}
}

func TestFlagValues(t *testing.T) {
	r, err := fromFlags("--burst=1us", "--wait=-1ns", "--rate=", "--encrypt")
	if err != nil || r.Burst != 1 || r.Wait != -1 || r.Rate != nil || *r.Key != "default" || r.Keep.Duration() != 24*time.Hour {
		t.Errorf("%+v, %v", r, err)
	}
	if r, err := fromFlags("--burst=100d"); err != nil || r.Burst != math.MaxUint32 {
		t.Errorf("%d, %v", r.Burst, err)
	}
	for _, bad := range []string{"--encrypt=", "--tag=a", "--tag==b", "--parent=7=x", "--parent=x=7", "--keep=-1h", "--burst=-1s"} {
		if _, err := fromFlags(bad); err == nil {
			t.Errorf("%s is accepted", bad)
		}
	}
}

func TestWordsOfArguments(t *testing.T) {
	r := struct {
		Name, Snapshot, Empty string
		More                  []string
	}{"{More}", "s", "", []string{"a", "b"}}
	if got := strings.Join(Words("x {Name}@{Snapshot} {Name}@{Empty} {Empty} {More}", &r), " "); got != "x {More}@s {More} a b" {
		t.Error(got)
	}
}

func TestDescribeUsesTheTermsOfTheAPI(t *testing.T) {
	if got := Describe(reflect.TypeFor[example](), "Rate"); got != `limit; not with copies or --other, a--rate, "x --rate"` {
		t.Error(got)
	}
}
