package policy

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Bounds of a period. Its months and its days are each limited to a hundred years. A number may have as many digits as
// maxPeriodDays has, so that every canonical form can be parsed again.
const (
	maxPeriodMonths = 1200
	maxPeriodDays   = 36525
	maxPeriodDigits = 5
)

// period is a calendar period of ISO 8601: whole months and whole days.
type period struct {
	months, days int
}

// parsePeriod parses P[nY][nM][nW][nD]. It refuses time components. TCB info is issued at most once a day, so hours would
// suggest a precision that does not exist.
func parsePeriod(text string) (period, error) {
	rest, ok := strings.CutPrefix(text, "P")
	if !ok || rest == "" {
		return period{}, fmt.Errorf("an ISO 8601 period begins with P, such as P30D or P1Y6M")
	}
	var p period
	units := "YMWD" // the units that may still follow
	for rest != "" {
		digitCount := strings.IndexFunc(rest, func(r rune) bool { return r < '0' || r > '9' })
		if digitCount < 1 { // 0 if the number is missing, and -1 if no unit follows it
			return period{}, fmt.Errorf("want a number and one of Y, M, W, D at %.8q; hours and smaller are not supported", rest)
		}
		n, err := strconv.Atoi(rest[:digitCount])
		hasLeadingZero := digitCount > 1 && rest[0] == '0'
		if err != nil || digitCount > maxPeriodDigits || hasLeadingZero {
			return period{}, fmt.Errorf("a component has at most %d digits and no leading zero", maxPeriodDigits)
		}
		at := strings.IndexByte(units, rest[digitCount])
		if at < 0 {
			return period{}, fmt.Errorf("want each of Y, M, W, D at most once, in this order, at %.8q", rest[digitCount:])
		}
		p = p.addUnits(units[at], n)
		units = units[at+1:]
		rest = rest[digitCount+1:]
	}
	if p == (period{}) || p.months > maxPeriodMonths || p.days > maxPeriodDays {
		return period{}, fmt.Errorf("a period must be longer than zero, with at most %d months in Y and M, and at most %d days in W and D",
			maxPeriodMonths, maxPeriodDays)
	}
	return p, nil
}

func (p period) addUnits(unit byte, n int) period {
	switch unit {
	case 'Y':
		p.months += 12 * n
	case 'M':
		p.months += n
	case 'W':
		p.days += 7 * n
	case 'D':
		p.days += n
	}
	return p
}

// String returns the canonical form: years, months below twelve, and days.
func (p period) String() string {
	var b strings.Builder
	b.WriteByte('P')
	for _, part := range []struct {
		n    int
		unit byte
	}{{p.months / 12, 'Y'}, {p.months % 12, 'M'}, {p.days, 'D'}} {
		if part.n != 0 {
			b.WriteString(strconv.Itoa(part.n))
			b.WriteByte(part.unit)
		}
	}
	return b.String()
}

// addTo returns t plus the period, by the calendar in UTC.
func (p period) addTo(t time.Time) time.Time { return t.UTC().AddDate(0, p.months, p.days) }
