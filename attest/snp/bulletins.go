package snp

import (
	"slices"
	"time"
)

// Minimum is the TCB from which on the machines of one kind have known vulnerabilities fixed.
type Minimum struct {
	Product  Product
	Model    uint8 // 0xF0 of the CPU's model; with Stepping it chooses the microcode
	Stepping uint8
	Least    Components
}

// bulletin is what one security bulletin of AMD's demands of a report.
type bulletin struct {
	name      string
	published time.Time
	counts    time.Time // from this day on, a machine without the fix is out of date; zero: always

	snp        map[Product]uint8
	microcode  []Minimum
	mitigation map[Product]uint64 // bits of both mitigation vectors
	aliasCheck []Product
}

func day(year int, month time.Month, n int) time.Time {
	return time.Date(year, month, n, 0, 0, 0, 0, time.UTC)
}

// microcodes gives each processor its version.
func microcodes(milan, milanX, genoa, genoaX, siena, turin, turinDense uint8) []Minimum {
	return []Minimum{
		{Milan, 0x00, 1, Components{Microcode: milan}},
		{Milan, 0x00, 2, Components{Microcode: milanX}},
		{Genoa, 0x10, 1, Components{Microcode: genoa}},
		{Genoa, 0x10, 2, Components{Microcode: genoaX}},
		{Genoa, 0xA0, 2, Components{Microcode: siena}}, // and Bergamo
		{Turin, 0x00, 1, Components{Microcode: turin}},
		{Turin, 0x10, 0, Components{Microcode: turinDense}},
	}
}

// bulletins are in the order of their publication. attest/DESIGN.md names the sources of the numbers. The TypeScript client has the
// same table.
//
// A new line must not refuse running machines without a warning. So it counts a year after its publication, as Intel's evaluations do,
// and at least two months after the release that adds it.
var bulletins = []bulletin{
	{name: "AMD-SB-3015", published: day(2024, time.December, 10), counts: day(2027, time.March, 1), aliasCheck: []Product{Milan, Genoa}},
	{name: "AMD-SB-3019", published: day(2025, time.February, 3), snp: map[Product]uint8{Milan: 0x18, Genoa: 0x17}},
	{name: "AMD-SB-7033", published: day(2025, time.March, 5), microcode: microcodes(0xDB, 0x44, 0x54, 0x4F, 0x19, 0x47, 0x47)},
	{
		name: "AMD-SB-3020", published: day(2025, time.October, 13), counts: day(2027, time.March, 1),
		snp: map[Product]uint8{Milan: 0x1B, Genoa: 0x1B, Turin: 4}, mitigation: map[Product]uint64{Milan: 1 << 1, Genoa: 1 << 1, Turin: 1 << 0},
	},
	{name: "AMD-SB-3027", published: day(2026, time.January, 15), counts: day(2027, time.March, 1), microcode: microcodes(0xDE, 0x47, 0x56, 0x51, 0x1B, 0x51, 0x4E)},
	{name: "AMD-SB-3059", published: day(2026, time.November, 10), counts: day(2027, time.November, 10), snp: map[Product]uint8{Genoa: 0x1E}},
}

// MinimumsDate is the day on which AMD published the newest of the Bulletins.
var MinimumsDate = bulletins[len(bulletins)-1].published

// Bulletins are the security bulletins of AMD's that this package knows. Some may not count yet: see [Deadlines].
var Bulletins = func() (names []string) {
	for _, b := range bulletins {
		names = append(names, b.name)
	}
	slices.Sort(names)
	return names
}()

// least returns the versions that the bulletin demands. An unknown processor needs the lowest microcode of its product.
func (b *bulletin) least(p Product, cpu *CPU) Components {
	least := Components{SNP: b.snp[p]}
	for _, m := range b.microcode {
		switch {
		case m.Product != p:
		case cpu != nil && cpu.Model&0xF0 == m.Model && cpu.Stepping == m.Stepping:
			least.Microcode = m.Least.Microcode
			return least
		case least.Microcode == 0 || m.Least.Microcode < least.Microcode:
			least.Microcode = m.Least.Microcode
		}
	}
	return least
}

// MinimumOf returns the versions that all Bulletins together demand of a machine. If the report names no processor, or an unknown
// stepping, the result is what all processors of the product share. [Report.Lacks] also checks what is no version.
func MinimumOf(p Product, cpu *CPU) (all Components) {
	for _, b := range bulletins {
		least := b.least(p, cpu)
		all.SNP, all.Microcode = max(all.SNP, least.SNP), max(all.Microcode, least.Microcode)
	}
	return all
}

// Deadlines returns the times after now at which further bulletins begin to count, in their order.
func Deadlines(now time.Time) (days []time.Time) {
	for _, b := range bulletins {
		if b.counts.After(now) {
			days = append(days, b.counts)
		}
	}
	slices.SortFunc(days, time.Time.Compare)
	return slices.CompactFunc(days, time.Time.Equal)
}

// Lacks compares the report with the bulletins that count for its product at a time. It returns the sorted names of those whose fix
// the report does not show, and the date of the newest bulletin that it compared.
func (r *Report) Lacks(p Product, at time.Time) (names []string, newest time.Time) {
	var mitigated uint64 // reports before version 5 show none
	if r.Mitigations != nil {
		mitigated = r.Mitigations.Launch & r.Mitigations.Current
	}
	for _, b := range bulletins {
		least, bits, aliasCheck := b.least(p, r.CPU), b.mitigation[p], slices.Contains(b.aliasCheck, p)
		if b.counts.After(at) || (least == (Components{}) && bits == 0 && !aliasCheck) {
			continue
		}
		newest = b.published
		if r.Below(p, least) != "" || mitigated&bits != bits || (aliasCheck && r.PlatformInfo&PlatformAliasCheck == 0) {
			names = append(names, b.name)
		}
	}
	slices.Sort(names)
	return names, newest
}
