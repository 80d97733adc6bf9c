// Package period reads the calendar periods of ISO 8601 that policies use, such as P30D or P1Y6M.
package period

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Bounds of a period. Its months and its days are each limited to a hundred years. A number may have as many digits as
// MaxDays has, so that every canonical form can be parsed again.
const (
	MaxMonths = 1200
	MaxDays   = 36525
	maxDigits = 5
)

// Period is a calendar period of ISO 8601: whole months and whole days.
type Period struct {
	Months, Days int
}

// Parse parses P[nY][nM][nW][nD]. It refuses time components. TCB info is issued at most once a day, so hours would
// suggest a precision that does not exist.
func Parse(text string) (Period, error) {
	rest, ok := strings.CutPrefix(text, "P")
	if !ok || rest == "" {
		return Period{}, fmt.Errorf("an ISO 8601 period begins with P, such as P30D or P1Y6M")
	}
	var p Period
	units := "YMWD" // the units that may still follow
	for rest != "" {
		digitCount := strings.IndexFunc(rest, func(r rune) bool { return r < '0' || r > '9' })
		if digitCount < 1 { // 0 if the number is missing, and -1 if no unit follows it
			return Period{}, fmt.Errorf("want a number and one of Y, M, W, D at %.8q; hours and smaller are not supported", rest)
		}
		n, err := strconv.Atoi(rest[:digitCount])
		hasLeadingZero := digitCount > 1 && rest[0] == '0'
		if err != nil || digitCount > maxDigits || hasLeadingZero {
			return Period{}, fmt.Errorf("a component has at most %d digits and no leading zero", maxDigits)
		}
		at := strings.IndexByte(units, rest[digitCount])
		if at < 0 {
			return Period{}, fmt.Errorf("want each of Y, M, W, D at most once, in this order, at %.8q", rest[digitCount:])
		}
		p = p.addUnits(units[at], n)
		units = units[at+1:]
		rest = rest[digitCount+1:]
	}
	if p == (Period{}) || p.Months > MaxMonths || p.Days > MaxDays {
		return Period{}, fmt.Errorf("a period must be longer than zero, with at most %d months in Y and M, and at most %d days in W and D",
			MaxMonths, MaxDays)
	}
	return p, nil
}

func (p Period) addUnits(unit byte, n int) Period {
	switch unit {
	case 'Y':
		p.Months += 12 * n
	case 'M':
		p.Months += n
	case 'W':
		p.Days += 7 * n
	case 'D':
		p.Days += n
	}
	return p
}

// String returns the canonical form: years, months below twelve, and days.
func (p Period) String() string {
	var b strings.Builder
	b.WriteByte('P')
	for _, part := range []struct {
		n    int
		unit byte
	}{{p.Months / 12, 'Y'}, {p.Months % 12, 'M'}, {p.Days, 'D'}} {
		if part.n != 0 {
			b.WriteString(strconv.Itoa(part.n))
			b.WriteByte(part.unit)
		}
	}
	return b.String()
}

// AddTo returns t plus the period, by the calendar in UTC.
func (p Period) AddTo(t time.Time) time.Time { return t.UTC().AddDate(0, p.Months, p.Days) }
