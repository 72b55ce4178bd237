package request

import (
	"fmt"
	"reflect"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Span is a duration that the API too writes as text, such as 12h or 7d.
type Span time.Duration

var spanType = reflect.TypeFor[Span]()

// Duration converts s.
func (s Span) Duration() time.Duration { return time.Duration(s) }

func (s Span) String() string { return units.Span(s.Duration()) }

// MarshalText implements encoding.TextMarshaler.
func (s Span) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. Empty text leaves the default in place.
func (s *Span) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		return nil
	}
	d, err := units.ParseSpan(string(text))
	if err == nil && d < 0 {
		err = fmt.Errorf("the duration %s is negative", text)
	}
	*s = Span(d)
	return err
}
