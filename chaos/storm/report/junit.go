// This file writes a chaos report as JUnit XML.

package report

import (
	"encoding/xml"
	"fmt"
)

// These types are the subset of the JUnit XML format that CI systems read.
type (
	suite struct {
		XMLName  xml.Name `xml:"testsuite"`
		Name     string   `xml:"name,attr"`
		Tests    int      `xml:"tests,attr"`
		Failures int      `xml:"failures,attr"`
		Skipped  int      `xml:"skipped,attr"`
		Time     string   `xml:"time,attr"`
		Cases    []unit   `xml:"testcase"`
		Output   string   `xml:"system-out,omitempty"`
	}
	unit struct {
		Name    string        `xml:"name,attr"`
		Class   string        `xml:"classname,attr"`
		Time    string        `xml:"time,attr"`
		Failure *junitMessage `xml:"failure,omitempty"`
		Skipped *junitMessage `xml:"skipped,omitempty"`
	}
	junitMessage struct {
		Message string `xml:"message,attr"`
		Text    string `xml:",chardata"`
	}
)

// JUnit returns the report as a test suite with one case for the run and one for each guarantee. A
// void run counts as a failure, because it proved nothing.
func (r *Report) JUnit() ([]byte, error) {
	s := suite{Name: "cairn chaos " + r.Scenario, Time: fmt.Sprintf("%.3f", r.RanSeconds)}
	add := func(name string, v Verdict, why, text string) {
		u := unit{Name: name, Class: "chaos." + r.Scenario, Time: "0"}
		switch v {
		case Failed:
			u.Failure = &junitMessage{why, text}
			s.Failures++
		case Void:
			u.Skipped = &junitMessage{Message: why}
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
		why := "not tested"
		if p.Broken != "" {
			why = firstLine(p.Broken)
		}
		add(p.Name()+": "+p.Meaning(), p.Verdict, why, p.Broken)
	}
	for _, x := range r.Rounds {
		s.Output += x.Output
	}
	s.Tests = len(s.Cases)
	b, err := xml.MarshalIndent(s, "", " ")
	return append([]byte(xml.Header), append(b, '\n')...), err
}
