package bird

import (
	"reflect"
	"testing"
)

func TestDeprecatedRoutes(t *testing.T) {
	got := parseRoutes("Table master4:\n10.0.0.2/32  unicast [to_s1_4 12:00:00] * (100) [AS2i]\n\tvia 10.1.0.1 on s1\n" +
		"  unicast [to_s2_4 12:00:00] (100) [AS2i]\n\tvia 10.1.1.1 on s2\n")
	if want := []Route{{"10.0.0.2/32", "to_s1_4", []string{"via 10.1.0.1 on s1", "via 10.1.1.1 on s2"}}}; !reflect.DeepEqual(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}
