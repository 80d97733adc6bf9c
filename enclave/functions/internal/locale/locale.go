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

// ErrUnsupported reports a locale, an option or a value that this package does not support.
var ErrUnsupported = errors.New("locale: not supported")

// format describes how a locale formats numbers and dates.
type format struct {
	decimal, group  string            // separators
	fourDigitsPlain bool              // four digits are not grouped: 1234, but 12.345
	percent         string            // the suffix of a percentage
	currencyFirst   bool              // the currency symbol precedes the number
	symbols         map[string]string // by currency code
	date, time      string            // layouts for time.Time.Format
	dateTimeJoin    string            // the separator between date and time
}

const (
	noBreakSpace = "\u00a0"
	narrowSpace  = "\u202f"
)

var (
	english = format{
		decimal: ".", group: ",", percent: "%", currencyFirst: true,
		symbols: map[string]string{"USD": "$", "EUR": "€", "GBP": "£", "CHF": "CHF" + noBreakSpace, "JPY": "¥"},
		date:    "1/2/2006", time: "3:04:05 PM", dateTimeJoin: ", ",
	}
	german = format{
		decimal: ",", group: ".", percent: noBreakSpace + "%",
		symbols: map[string]string{"USD": "$", "EUR": "€", "GBP": "£", "CHF": "CHF", "JPY": "¥"},
		date:    "2.1.2006", time: "15:04:05", dateTimeJoin: ", ",
	}
	french = format{
		decimal: ",", group: narrowSpace, percent: noBreakSpace + "%",
		symbols: map[string]string{"USD": "$US", "EUR": "€", "GBP": "£GB", "CHF": "CHF", "JPY": "JPY"},
		date:    "02/01/2006", time: "15:04:05", dateTimeJoin: " ",
	}
	spanish = format{
		decimal: ",", group: ".", fourDigitsPlain: true, percent: noBreakSpace + "%",
		symbols: map[string]string{"USD": "US$", "EUR": "€", "GBP": "GBP", "CHF": "CHF", "JPY": "JPY"},
		date:    "2/1/2006", time: "15:04:05", dateTimeJoin: ", ",
	}
	italian = format{
		decimal: ",", group: ".", fourDigitsPlain: true, percent: "%",
		symbols: map[string]string{"USD": "USD", "EUR": "€", "GBP": "£", "CHF": "CHF", "JPY": "JPY"},
		date:    "02/01/2006", time: "15:04:05", dateTimeJoin: ", ",
	}
	british = format{
		decimal: ".", group: ",", percent: "%", currencyFirst: true,
		symbols: map[string]string{"USD": "US$", "EUR": "€", "GBP": "£", "CHF": "CHF" + noBreakSpace, "JPY": "JP¥"},
		date:    "02/01/2006", time: "15:04:05", dateTimeJoin: ", ",
	}
	formats = map[string]*format{
		"": &english, "en": &english, "en-US": &english,
		"en-GB": &british,
		"de":    &german, "de-DE": &german,
		"fr": &french, "fr-FR": &french,
		"es": &spanish, "es-ES": &spanish,
		"it": &italian, "it-IT": &italian,
	}
)

func formatOf(locale string) (*format, error) {
	f := formats[locale]
	if f == nil {
		return nil, fmt.Errorf("%w: the locale %.40q; use en-US, en-GB, de-DE, fr-FR, es-ES or it-IT", ErrUnsupported, locale)
	}
	return f, nil
}

// parseOptions decodes JSON options into a struct, and refuses unknown options.
func parseOptions(options []byte, into any) error {
	d := json.NewDecoder(strings.NewReader(string(options)))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("%w: an option: %.100s", ErrUnsupported, strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// numberOptions are the supported options of Number.prototype.toLocaleString.
type numberOptions struct {
	Style    string `json:"style"`
	Currency string `json:"currency"`
	Least    *int   `json:"minimumFractionDigits"`
	Most     *int   `json:"maximumFractionDigits"`
	Integer  int    `json:"minimumIntegerDigits"`
	Grouping *bool  `json:"useGrouping"`
}

// Number formats a number as Number.prototype.toLocaleString does. The number is given in JavaScript's string form, and
// the options are JSON.
func Number(locale string, options []byte, number string) (string, error) {
	f, err := formatOf(locale)
	if err != nil {
		return "", err
	}
	o := numberOptions{Style: "decimal", Integer: 1}
	if err := parseOptions(options, &o); err != nil {
		return "", err
	}
	symbol := f.symbols[strings.ToUpper(o.Currency)]
	if o.Style == "currency" && symbol == "" {
		return "", fmt.Errorf("%w: the currency %.10q; use USD, EUR, GBP, CHF or JPY", ErrUnsupported, o.Currency)
	}
	minDigits, maxDigits, err := o.fractionDigits()
	if err != nil {
		return "", err
	}

	magnitude, negative := strings.CutPrefix(number, "-")
	text, err := f.formatMagnitude(magnitude, &o, minDigits, maxDigits)
	if err != nil {
		return "", err
	}
	switch {
	case o.Style == "percent":
		text += f.percent
	case o.Style == "currency" && f.currencyFirst:
		if text[0] < '0' || text[0] > '9' { // a space follows the symbol only before a digit
			symbol = strings.TrimSuffix(symbol, noBreakSpace)
		}
		text = symbol + text
	case o.Style == "currency":
		text += noBreakSpace + symbol
	}
	if negative {
		text = "-" + text
	}
	return text, nil
}

// fractionDigits returns the minimum and the maximum number of digits after the decimal separator. It also checks the
// style, and the ranges of all digit options.
func (o *numberOptions) fractionDigits() (minDigits, maxDigits int, err error) {
	switch o.Style {
	case "decimal":
		maxDigits = 3
	case "percent": // no fraction by default
	case "currency":
		if !strings.EqualFold(o.Currency, "JPY") {
			minDigits, maxDigits = 2, 2
		}
	default:
		return 0, 0, fmt.Errorf("%w: the style %.20q", ErrUnsupported, o.Style)
	}
	if o.Least != nil {
		minDigits = *o.Least
		maxDigits = max(maxDigits, minDigits)
	}
	if o.Most != nil {
		maxDigits = *o.Most
		if o.Least == nil {
			minDigits = min(minDigits, maxDigits)
		}
	}
	validFraction := 0 <= minDigits && minDigits <= maxDigits && maxDigits <= 100
	validInteger := 1 <= o.Integer && o.Integer <= 21
	if !validFraction || !validInteger {
		return 0, 0, fmt.Errorf("%w: the number of digits is out of range", ErrUnsupported)
	}
	return minDigits, maxDigits, nil
}

// formatMagnitude formats a number without its sign, currency symbol or percent sign.
func (f *format) formatMagnitude(magnitude string, o *numberOptions, minDigits, maxDigits int) (string, error) {
	switch magnitude {
	case "NaN":
		return magnitude, nil
	case "Infinity":
		return "∞", nil
	}
	whole, fraction, err := splitDigits(magnitude, o.Style == "percent")
	if err != nil {
		return "", err
	}
	whole, fraction = roundFraction(whole, fraction, minDigits, maxDigits)
	whole = strings.Repeat("0", max(0, o.Integer-len(whole))) + whole
	if o.Grouping == nil || *o.Grouping {
		whole = f.groupDigits(whole)
	}
	if fraction == "" {
		return whole, nil
	}
	return whole + f.decimal + fraction, nil
}

// splitDigits returns the digits of a number before and after its decimal point. If percent is set, it multiplies the
// number by 100.
func splitDigits(text string, percent bool) (whole, fraction string, err error) {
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
	if percent { // move the decimal point two digits to the right
		fraction += "00"
		whole += fraction[:2]
		fraction = fraction[2:]
	}
	whole = strings.TrimLeft(whole, "0")
	if whole == "" {
		whole = "0"
	}
	return whole, fraction, nil
}

// roundFraction rounds a number to at most maxDigits fraction digits, with halves rounded away from zero. It then drops
// trailing zeros, but keeps at least minDigits fraction digits.
func roundFraction(whole, fraction string, minDigits, maxDigits int) (string, string) {
	if len(fraction) > maxDigits {
		carry := fraction[maxDigits] >= '5'
		digits := []byte(whole + fraction[:maxDigits])
		for i := len(digits) - 1; carry && i >= 0; i-- {
			if digits[i] == '9' {
				digits[i] = '0'
			} else {
				digits[i]++
				carry = false
			}
		}
		if carry {
			digits = append([]byte{'1'}, digits...)
		}
		point := len(digits) - maxDigits
		whole = string(digits[:point])
		fraction = string(digits[point:])
	}
	fraction = strings.TrimRight(fraction, "0")
	return whole, fraction + strings.Repeat("0", max(0, minDigits-len(fraction)))
}

// groupDigits inserts the locale's separator between groups of three digits.
func (f *format) groupDigits(whole string) string {
	if len(whole) < 4 || (len(whole) == 4 && f.fourDigitsPlain) {
		return whole
	}
	first := (len(whole)-1)%3 + 1 // the length of the leading group, 1 to 3 digits
	var b strings.Builder
	b.WriteString(whole[:first])
	for i := first; i < len(whole); i += 3 {
		b.WriteString(f.group + whole[i:i+3])
	}
	return b.String()
}

// Date formats a time in UTC. The value of parts is "date", "time" or "both", and the options are JSON.
func Date(locale string, options []byte, parts string, at time.Time) (string, error) {
	f, err := formatOf(locale)
	if err != nil {
		return "", err
	}
	var o struct {
		Zone string `json:"timeZone"`
	}
	if err := parseOptions(options, &o); err != nil {
		return "", err
	}
	switch strings.ToUpper(o.Zone) {
	case "", "UTC", "GMT", "ETC/UTC", "ETC/GMT":
	default:
		return "", fmt.Errorf("%w: the time zone %.40q; only UTC is available", ErrUnsupported, o.Zone)
	}
	at = at.UTC()
	if at.Year() < 1 || at.Year() > 9999 {
		return "", fmt.Errorf("%w: the year %d", ErrUnsupported, at.Year())
	}

	// Go pads a year to four digits and JavaScript does not, so the year is inserted separately.
	date := at.Format(strings.Replace(f.date, "2006", "YEAR", 1))
	date = strings.Replace(date, "YEAR", strconv.Itoa(at.Year()), 1)
	clock := at.Format(f.time)
	if f == &spanish { // Go has no layout for a 24-hour clock without a leading zero
		clock = strings.TrimPrefix(clock, "0")
	}
	switch parts {
	case "date":
		return date, nil
	case "time":
		return clock, nil
	}
	return date + f.dateTimeJoin + clock, nil
}

// Collators compares strings by locale, and caches the collators that it creates. The zero value is ready to use. It is
// not safe for concurrent use.
type Collators struct{ cache map[string]*collate.Collator }

// Limits of the cache. Scripts choose the locales and options, and a collator retains buffers of ten times the size of the
// strings that it has compared.
const (
	maxCollators  = 16
	maxCachedText = 16 << 10 // bytes of compared strings above which a collator is dropped from the cache
)

// maxCompared bounds the total size of two compared strings, in bytes, so that a comparison does not take too long.
const maxCompared = 512 << 10

// Compare compares a and b in a locale, and returns -1, 0 or 1. The options are JSON.
func (s *Collators) Compare(locale string, options []byte, a, b string) (int, error) {
	if len(a)+len(b) > maxCompared {
		return 0, fmt.Errorf("%w: locale-aware comparison of strings of %d bytes", ErrUnsupported, len(a)+len(b))
	}
	key := locale + "\x00" + string(options)
	collator := s.cache[key]
	if collator == nil {
		var err error
		collator, err = newCollator(locale, options)
		if err != nil {
			return 0, err
		}
		if s.cache == nil || len(s.cache) >= maxCollators { // create the cache, or empty it when it is full
			s.cache = map[string]*collate.Collator{}
		}
		s.cache[key] = collator
	}
	if len(a)+len(b) > maxCachedText {
		delete(s.cache, key)
	}
	return collator.CompareString(a, b), nil
}

func newCollator(locale string, options []byte) (*collate.Collator, error) {
	var o struct {
		Usage       string `json:"usage"`
		Numeric     bool   `json:"numeric"`
		Sensitivity string `json:"sensitivity"`
	}
	if err := parseOptions(options, &o); err != nil {
		return nil, err
	}
	if locale == "" {
		locale = "en-US"
	}
	tag, err := language.Parse(locale)
	if err != nil || len(tag.Extensions()) > 0 {
		return nil, fmt.Errorf("%w: the locale %.40q", ErrUnsupported, locale)
	}
	var collateOptions []collate.Option
	if o.Numeric {
		collateOptions = append(collateOptions, collate.Numeric)
	}
	switch o.Sensitivity {
	case "", "variant":
	case "accent":
		collateOptions = append(collateOptions, collate.IgnoreCase)
	case "base":
		collateOptions = append(collateOptions, collate.IgnoreCase, collate.IgnoreDiacritics)
	default:
		return nil, fmt.Errorf("%w: the sensitivity %.20q", ErrUnsupported, o.Sensitivity)
	}
	if o.Usage != "" && o.Usage != "sort" {
		return nil, fmt.Errorf("%w: the usage %.20q", ErrUnsupported, o.Usage)
	}
	return collate.New(tag, collateOptions...), nil
}
