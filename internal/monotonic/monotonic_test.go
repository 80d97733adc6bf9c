package monotonic

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestNowAgreesWithTheClock(t *testing.T) {
	check := func(t *testing.T) {
		before := time.Now()
		now := Now()
		if after := time.Now(); now.Before(before) || now.After(after) {
			t.Errorf("%v is not between %v and %v", now, before, after)
		}
	}
	check(t)
	synctest.Test(t, func(t *testing.T) {
		start := Now()
		time.Sleep(time.Hour)
		check(t)
		if Now().Sub(start) != time.Hour || time.Since(start) != time.Hour {
			t.Errorf("an hour of fake time lasted from %v to %v", start, Now())
		}
	})
}

// Move keeps the current deadline if it is earlier than the requested one by less than 1/64 of the timeout. Each step has the current
// time, the requested deadline, and the deadline that must then be in force.
func TestDeadlineIsNeverLateAndOnlySlightlyEarly(t *testing.T) {
	start := Now()
	var deadline Deadline
	var inForce time.Duration
	set := func(until time.Time) error {
		inForce = until.Sub(start)
		return nil
	}
	for _, step := range []struct{ now, until, want time.Duration }{
		{0, 640, 640},
		{9, 649, 640},
		{10, 650, 650},
		{11, 649, 649},
		{649, 650, 650},
		{2000, 2640, 2640},
	} {
		err := deadline.Move(start.Add(step.now), start.Add(step.until), set)
		if err != nil || inForce != step.want {
			t.Errorf("%+v: the deadline is %v, error %v", step, inForce, err)
		}
	}
}
