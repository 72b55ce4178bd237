package report

import (
	"encoding/xml"
	"fmt"
)

// The part of JUnit's form that CI systems read.
type (
	suite struct {
		XMLName  xml.Name `xml:"testsuite"`
		Name     string   `xml:"name,attr"`
		Tests    int      `xml:"tests,attr"`
		Failures int      `xml:"failures,attr"`
		Skipped  int      `xml:"skipped,attr"`
		Time     string   `xml:"time,attr"`
		Cases    []unit   `xml:"testcase"`
	}
	unit struct {
		Name    string `xml:"name,attr"`
		Class   string `xml:"classname,attr"`
		Time    string `xml:"time,attr"`
		Failure *told  `xml:"failure,omitempty"`
		Skipped *told  `xml:"skipped,omitempty"`
	}
	told struct {
		Message string `xml:"message,attr"`
		Text    string `xml:",chardata"`
	}
)

// JUnit is the report as a test suite: the run itself, and each guarantee. A void run is a
// failure, since nothing was shown.
func (r *Report) JUnit() ([]byte, error) {
	s := suite{Name: "cairn chaos " + r.Scenario, Time: fmt.Sprintf("%.3f", r.RanSeconds)}
	add := func(name string, v Verdict, why, text string) {
		u := unit{Name: name, Class: "chaos." + r.Scenario, Time: "0"}
		switch v {
		case Failed:
			u.Failure = &told{why, text}
			s.Failures++
		case Void:
			u.Skipped = &told{Message: why}
			s.Skipped++
		}
		s.Cases = append(s.Cases, u)
	}
	run := r.Verdict
	if run == Void {
		run = Failed
	}
	add("the run", run, r.Why, "to replay: "+r.Replay)
	for _, p := range r.Guarantees {
		why := "not put to the test"
		if p.Broken != "" {
			why = firstLine(p.Broken)
		}
		add(p.ID+" "+p.Says, p.Verdict, why, p.Broken)
	}
	s.Tests = len(s.Cases)
	b, err := xml.MarshalIndent(s, "", " ")
	return append([]byte(xml.Header), append(b, '\n')...), err
}
