package snp

import (
	"errors"
	"fmt"
	"strings"
)

// Product is a generation of processors with a root key of its own.
type Product string

// The products. Siena and Bergamo count as Genoa.
const (
	Milan Product = "Milan"
	Genoa Product = "Genoa"
	Turin Product = "Turin"
)

// ErrProduct says that the processor is of an unknown generation, or not of the generation that the certificate is for.
var ErrProduct = errors.New("the processor is of another generation")

// Product returns the generation of a processor.
func (c CPU) Product() (Product, error) {
	switch {
	case c.Family == 0x19 && c.Model <= 0x0F:
		return Milan, nil
	case c.Family == 0x19 && (c.Model>>4 == 1 || c.Model>>4 == 0xA): // models 0x10 to 0x1F, and 0xA0 to 0xAF
		return Genoa, nil
	case c.Family == 0x1A && c.Model <= 0x1F:
		return Turin, nil
	}
	return "", fmt.Errorf("%w than Milan, Genoa and Turin: family %#x, model %#x", ErrProduct, c.Family, c.Model)
}

// TCB holds the security versions of a machine's firmware and microcode, one byte per component. The layout depends on the
// product, so compare Components, and never the bytes as one number.
type TCB [8]byte

// Components are the security versions of the parts of a TCB.
type Components struct {
	FMC        uint8 // Turin only
	BootLoader uint8
	TEE        uint8
	SNP        uint8
	Microcode  uint8
}

// Components decodes the TCB with the layout of the given product.
func (t TCB) Components(p Product) Components {
	if p == Turin {
		return Components{FMC: t[0], BootLoader: t[1], TEE: t[2], SNP: t[3], Microcode: t[7]}
	}
	return Components{BootLoader: t[0], TEE: t[1], SNP: t[6], Microcode: t[7]}
}

// TCB encodes the components with the layout of the given product.
func (c Components) TCB(p Product) TCB {
	if p == Turin {
		return TCB{0: c.FMC, 1: c.BootLoader, 2: c.TEE, 3: c.SNP, 7: c.Microcode}
	}
	return TCB{0: c.BootLoader, 1: c.TEE, 6: c.SNP, 7: c.Microcode}
}

// Below describes the components of c that are older than the minimum, separated by semicolons. It returns "" if there
// are none.
func (c Components) Below(minimum Components) string {
	var names []string
	for _, part := range []struct {
		name      string
		got, want uint8
	}{
		{"fmc", c.FMC, minimum.FMC},
		{"boot_loader", c.BootLoader, minimum.BootLoader},
		{"tee", c.TEE, minimum.TEE},
		{"snp", c.SNP, minimum.SNP},
		{"microcode", c.Microcode, minimum.Microcode},
	} {
		if part.got < part.want {
			names = append(names, fmt.Sprintf("%s %d, minimum is %d", part.name, part.got, part.want))
		}
	}
	return strings.Join(names, "; ")
}

// Below describes the components of the report's firmware that are older than the minimum, as [Components.Below] does.
// It checks three TCB versions, and describes the first one that is too old:
//
//   - the reported TCB, to which the signing key belongs;
//   - the committed TCB, to which the host can roll back at any time;
//   - the launch TCB, whose firmware made the measurement. A host could use old firmware to launch a guest with contents
//     of its choice, and then update the firmware while the guest runs.
func (r *Report) Below(p Product, minimum Components) string {
	for _, t := range []TCB{r.ReportedTCB, r.CommittedTCB, r.LaunchTCB} {
		if below := t.Components(p).Below(minimum); below != "" {
			return below
		}
	}
	return ""
}
