package pattern

import (
	"slices"
	"strings"
	"sync"
	"unicode"
)

// forms returns the other forms of a letter, where they have to be written.
func (t *translator) forms(c rune, m mode) []rune {
	if !t.expands(m) {
		return nil
	}
	return t.letters()[c]
}

// rangeForms returns the other forms of all letters from one to another.
func (t *translator) rangeForms(from, to rune, m mode) (forms []rune) {
	if !t.expands(m) {
		return nil
	}
	if to-from < 64 {
		t.spend(4 * int(to-from))
		for c := from; c <= to; c++ {
			forms = append(forms, t.letters()[c]...)
		}
		return forms
	}
	t.spend(32 * len(t.letters()))
	for c, others := range t.letters() {
		if from <= c && c <= to {
			forms = append(forms, others...)
		}
	}
	return forms
}

func (t *translator) letters() map[rune][]rune {
	if t.flags.byCodePoint() {
		return foldedLetters()
	}
	return upperLetters()
}

// ranges writes characters as the inside of a class.
func (t *translator) ranges(chars []rune) string {
	var text strings.Builder
	slices.Sort(chars)
	chars = slices.Compact(chars)
	for i := 0; i < len(chars); {
		end := i
		for end+1 < len(chars) && chars[end+1] == chars[end]+1 {
			end++
		}
		text.WriteString(t.literal(chars[i]))
		if end > i+1 {
			text.WriteByte('-')
		}
		if end > i {
			text.WriteString(t.literal(chars[end]))
		}
		i = end + 1
	}
	return text.String()
}

// foldedLetters are the letters that ignore case with the flags u and v: by simple case folding.
var foldedLetters = sync.OnceValue(func() map[rune][]rune { return others(unicode.MaxRune, foldCase) })

// foldCase returns the lowest of the characters that are equal to c under simple case folding.
func foldCase(c rune) rune {
	least := c
	for next := unicode.SimpleFold(c); next != c; next = unicode.SimpleFold(next) {
		least = min(least, next)
	}
	return least
}

// upperLetters are those without these flags: letters that have the same upper case, if that is one code unit, and none of ASCII
// for one outside of it. See Canonicalize in ECMA-262.
var upperLetters = sync.OnceValue(func() map[rune][]rune {
	return others(0xFFFF, func(c rune) rune {
		upper := unicode.ToUpper(c)
		several := 0x1F80 <= c && c <= 0x1FAF || slices.Contains([]rune{0x1FB3, 0x1FBC, 0x1FC3, 0x1FCC, 0x1FF3, 0x1FFC}, c)
		if several || upper > 0xFFFF || c >= 128 && upper < 128 {
			return c
		}
		return upper
	})
})

// others maps each letter to those with the same canonical form.
func others(last rune, canonical func(rune) rune) map[rune][]rune {
	same := map[rune][]rune{}
	for _, r := range unicode.CaseRanges {
		for c := rune(r.Lo); c <= rune(r.Hi) && c <= last; c++ {
			form := canonical(c)
			same[form] = append(same[form], c)
			if form != c && !slices.Contains(same[form], form) {
				same[form] = append(same[form], form)
			}
		}
	}
	all := map[rune][]rune{}
	for _, group := range same {
		slices.Sort(group)
		group = slices.Compact(group)
		for i, c := range group {
			if len(group) > 1 {
				all[c] = slices.Delete(slices.Clone(group), i, i+1)
			}
		}
	}
	return all
}
