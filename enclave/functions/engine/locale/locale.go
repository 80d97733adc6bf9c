package locale

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"golang.org/x/text/collate"
	"golang.org/x/text/language"
)

// ErrUnsupported reports a locale, an option or a value for which there is no data.
var ErrUnsupported = errors.New("locale: not supported")

// format is how a locale writes.
type format struct {
	decimal, group string
	alone          bool // a single digit is not set apart: 1234
	percent        string
	before         bool // the currency
	symbols        map[string]string
	date, time     string
	between        string // date and time
}

const space, narrow = "\u00a0", "\u202f"

var (
	english = format{decimal: ".", group: ",", percent: "%", before: true, date: "1/2/2006", time: "3:04:05 PM", between: ", ",
		symbols: map[string]string{"USD": "$", "EUR": "€", "GBP": "£", "CHF": "CHF" + space, "JPY": "¥"}}
	german = format{decimal: ",", group: ".", percent: space + "%", date: "2.1.2006", time: "15:04:05", between: ", ",
		symbols: map[string]string{"USD": "$", "EUR": "€", "GBP": "£", "CHF": "CHF", "JPY": "¥"}}
	french = format{decimal: ",", group: narrow, percent: space + "%", date: "02/01/2006", time: "15:04:05", between: " ",
		symbols: map[string]string{"USD": "$US", "EUR": "€", "GBP": "£GB", "CHF": "CHF", "JPY": "JPY"}}
	spanish = format{decimal: ",", group: ".", alone: true, percent: space + "%", date: "2/1/2006", time: "15:04:05", between: ", ",
		symbols: map[string]string{"USD": "US$", "EUR": "€", "GBP": "GBP", "CHF": "CHF", "JPY": "JPY"}}
	italian = format{decimal: ",", group: ".", alone: true, percent: "%", date: "02/01/2006", time: "15:04:05", between: ", ",
		symbols: map[string]string{"USD": "USD", "EUR": "€", "GBP": "£", "CHF": "CHF", "JPY": "JPY"}}
	british = format{decimal: ".", group: ",", percent: "%", before: true, date: "02/01/2006", time: "15:04:05", between: ", ",
		symbols: map[string]string{"USD": "US$", "EUR": "€", "GBP": "£", "CHF": "CHF" + space, "JPY": "JP¥"}}
	formats = map[string]*format{"": &english, "en": &english, "en-US": &english, "en-GB": &british, "de": &german, "de-DE": &german,
		"fr": &french, "fr-FR": &french, "es": &spanish, "es-ES": &spanish, "it": &italian, "it-IT": &italian}
)

func formatOf(locale string) (*format, error) {
	f := formats[locale]
	if f == nil {
		return nil, fmt.Errorf("%w: the locale %.40q; use en-US, en-GB, de-DE, fr-FR, es-ES or it-IT", ErrUnsupported, locale)
	}
	return f, nil
}

// read takes options, and refuses those that it does not know.
func read(options []byte, into any) error {
	d := json.NewDecoder(strings.NewReader(string(options)))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("%w: an option: %.100s", ErrUnsupported, strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// numberOptions are those of Number.prototype.toLocaleString.
type numberOptions struct {
	Style    string `json:"style"`
	Currency string `json:"currency"`
	Least    *int   `json:"minimumFractionDigits"`
	Most     *int   `json:"maximumFractionDigits"`
	Integer  int    `json:"minimumIntegerDigits"`
	Grouping *bool  `json:"useGrouping"`
}

// Number writes a number, which is a text as JavaScript gives it, with options in JSON.
func Number(locale string, options []byte, number string) (string, error) {
	f, err := formatOf(locale)
	o := numberOptions{Style: "decimal", Integer: 1}
	if err == nil {
		err = read(options, &o)
	}
	if err != nil {
		return "", err
	}
	least, most := 0, 3
	symbol := f.symbols[strings.ToUpper(o.Currency)]
	switch o.Style {
	case "decimal":
	case "percent":
		most = 0
	case "currency":
		if symbol == "" {
			return "", fmt.Errorf("%w: the currency %.10q; use USD, EUR, GBP, CHF or JPY", ErrUnsupported, o.Currency)
		}
		if least, most = 2, 2; strings.EqualFold(o.Currency, "JPY") {
			least, most = 0, 0
		}
	default:
		return "", fmt.Errorf("%w: the style %.20q", ErrUnsupported, o.Style)
	}
	if o.Least != nil {
		least, most = *o.Least, max(most, *o.Least)
	}
	if o.Most != nil {
		if most = *o.Most; o.Least == nil {
			least = min(least, most)
		}
	}
	if least < 0 || most > 100 || least > most || o.Integer < 1 || o.Integer > 21 {
		return "", fmt.Errorf("%w: the number of digits is out of range", ErrUnsupported)
	}
	text, negative := strings.CutPrefix(number, "-")
	switch text {
	case "NaN":
	case "Infinity":
		text = "∞"
	default:
		whole, fraction, err := digits(text, o.Style == "percent")
		if err != nil {
			return "", err
		}
		whole, fraction = round(whole, fraction, least, most)
		whole = strings.Repeat("0", max(0, o.Integer-len(whole))) + whole
		if o.Grouping == nil || *o.Grouping {
			whole = f.grouped(whole)
		}
		if text = whole; fraction != "" {
			text += f.decimal + fraction
		}
	}
	switch {
	case o.Style == "percent":
		text += f.percent
	case o.Style == "currency" && f.before:
		if text[0] < '0' || text[0] > '9' {
			symbol = strings.TrimSuffix(symbol, space)
		}
		text = symbol + text
	case o.Style == "currency":
		text += space + symbol
	}
	if negative {
		text = "-" + text
	}
	return text, nil
}

// digits are those of a number before and behind its point, a hundred times as much for percent.
func digits(text string, percent bool) (whole, fraction string, err error) {
	if strings.ContainsAny(text, ".e") {
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || math.IsInf(v, 0) || math.IsNaN(v) {
			return "", "", fmt.Errorf("%w: the number %.40q", ErrUnsupported, text)
		}
		text = strconv.FormatFloat(v, 'f', -1, 64)
	}
	whole, fraction, _ = strings.Cut(text, ".")
	if strings.Trim(whole+fraction, "0123456789") != "" || whole == "" {
		return "", "", fmt.Errorf("%w: the number %.40q", ErrUnsupported, text)
	}
	if percent {
		fraction += "00"
		whole, fraction = whole+fraction[:2], fraction[2:]
	}
	if whole = strings.TrimLeft(whole, "0"); whole == "" {
		whole = "0"
	}
	return whole, fraction, nil
}

// round keeps at most so many digits of a fraction, half away from zero, and at least so many.
func round(whole, fraction string, least, most int) (string, string) {
	if len(fraction) > most {
		up := fraction[most] >= '5'
		all := []byte(whole + fraction[:most])
		for i := len(all) - 1; up && i >= 0; i-- {
			if up = all[i] == '9'; up {
				all[i] = '0'
			} else {
				all[i]++
			}
		}
		if up {
			all = append([]byte{'1'}, all...)
		}
		whole, fraction = string(all[:len(all)-most]), string(all[len(all)-most:])
	}
	fraction = strings.TrimRight(fraction, "0")
	return whole, fraction + strings.Repeat("0", max(0, least-len(fraction)))
}

func (f *format) grouped(whole string) string {
	if len(whole) < 4 || (len(whole) == 4 && f.alone) {
		return whole
	}
	first := (len(whole)-1)%3 + 1
	var b strings.Builder
	b.WriteString(whole[:first])
	for i := first; i < len(whole); i += 3 {
		b.WriteString(f.group + whole[i:i+3])
	}
	return b.String()
}

// Date writes a time in UTC: what is "date", "time" or "both".
func Date(locale string, options []byte, what string, at time.Time) (string, error) {
	f, err := formatOf(locale)
	var o struct {
		Zone string `json:"timeZone"`
	}
	if err == nil {
		err = read(options, &o)
	}
	if err != nil {
		return "", err
	}
	if zone := strings.ToUpper(o.Zone); zone != "" && zone != "UTC" && zone != "GMT" && zone != "ETC/UTC" && zone != "ETC/GMT" {
		return "", fmt.Errorf("%w: the time zone %.40q; only UTC is available", ErrUnsupported, o.Zone)
	}
	if at = at.UTC(); at.Year() < 1 || at.Year() > 9999 {
		return "", fmt.Errorf("%w: the year %d", ErrUnsupported, at.Year())
	}
	date, clock := at.Format(strings.Replace(f.date, "2006", "YEAR", 1)), at.Format(f.time)
	date = strings.Replace(date, "YEAR", strconv.Itoa(at.Year()), 1)
	if f == &spanish {
		clock = strings.TrimPrefix(clock, "0")
	}
	switch what {
	case "date":
		return date, nil
	case "time":
		return clock, nil
	}
	return date + f.between + clock, nil
}

// Collators compares texts. The zero value is ready to use, by one goroutine at a time.
type Collators struct{ made map[string]*collate.Collator }

// Bounds on what is kept: scripts choose the names, and a collator keeps ten times the texts that it has compared.
const (
	maxCollators = 16
	maxKept      = 16 << 10 // bytes of texts
)

// maxCompared is how many bytes two texts may have together, or comparing them takes too long.
const maxCompared = 512 << 10

// Compare returns -1, 0 or 1.
func (s *Collators) Compare(locale string, options []byte, a, b string) (int, error) {
	if len(a)+len(b) > maxCompared {
		return 0, fmt.Errorf("%w: locale-aware comparison of strings of %d bytes", ErrUnsupported, len(a)+len(b))
	}
	key := locale + "\x00" + string(options)
	c := s.made[key]
	if c == nil {
		var err error
		if c, err = collator(locale, options); err != nil {
			return 0, err
		}
		if s.made == nil || len(s.made) >= maxCollators {
			s.made = map[string]*collate.Collator{}
		}
		s.made[key] = c
	}
	if len(a)+len(b) > maxKept {
		delete(s.made, key)
	}
	return c.CompareString(a, b), nil
}

func collator(locale string, options []byte) (*collate.Collator, error) {
	var o struct {
		Usage       string `json:"usage"`
		Numeric     bool   `json:"numeric"`
		Sensitivity string `json:"sensitivity"`
	}
	if err := read(options, &o); err != nil {
		return nil, err
	}
	if locale == "" {
		locale = "en-US"
	}
	tag, err := language.Parse(locale)
	if err != nil || len(tag.Extensions()) > 0 {
		return nil, fmt.Errorf("%w: the locale %.40q", ErrUnsupported, locale)
	}
	var all []collate.Option
	if o.Numeric {
		all = append(all, collate.Numeric)
	}
	switch o.Sensitivity {
	case "", "variant":
	case "accent":
		all = append(all, collate.IgnoreCase)
	case "base":
		all = append(all, collate.IgnoreCase, collate.IgnoreDiacritics)
	default:
		return nil, fmt.Errorf("%w: the sensitivity %.20q", ErrUnsupported, o.Sensitivity)
	}
	if o.Usage != "" && o.Usage != "sort" {
		return nil, fmt.Errorf("%w: the usage %.20q", ErrUnsupported, o.Usage)
	}
	return collate.New(tag, all...), nil
}
