package request

import (
	"reflect"
	"testing"
)

func TestOutermostMarkerSaysHowARequestRepeats(t *testing.T) {
	type inner struct {
		Creates `unless:"into replace"`
	}
	type wrapper struct{ inner }
	type outer struct {
		inner
		Removes `kind:"disk" part:"true"`
	}
	if how, declared := RepeatsOf(reflect.TypeFor[wrapper]()); !declared || !how.Creates || how.Removes || len(how.Unless) != 2 {
		t.Errorf("a wrapper repeats as %+v", how)
	}
	if how, _ := RepeatsOf(reflect.TypeFor[outer]()); how.Creates || !how.Removes || how.Kind != "disk" || !how.Part || len(how.Unless) != 0 {
		t.Errorf("a request with its own marker repeats as %+v", how)
	}
	if _, declared := RepeatsOf(reflect.TypeFor[struct{ Creates bool }]()); declared {
		t.Error("an ordinary field counts as a marker")
	}
}
