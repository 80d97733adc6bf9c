// Package measure implements 'claviger measure'. The logic is in package prediction.
package measure

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/prediction"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger measure'.
func Command(s *cli.Streams) *cobra.Command {
	var f prediction.Flags
	cmd := &cobra.Command{
		Use: "measure [IMAGE]", Short: "Compute the measurements of an image before it boots, or explain those of a machine",
		Long: `Predicts the measurements of a machine that boots these files, and prints the matching constraint and policy entry. IMAGE is a
unified kernel image or a plain kernel. The files must be byte-for-byte identical to those that the machine boots.

  --kind tdx    MRTD from the firmware; RTMR1 and RTMR2 from the image. The firmware starts it from --disk, or gets it from QEMU's -kernel.
                RTMR0 from --machine-log and --machine-memory, or as given with --rtmr0. Your own server needs -kernel and EDK2 2025.11 or later
  --kind snp    the launch measurement from firmware, image and processors, with QEMU's kernel-hashes=on. The supplied images are refused
  --kind azure  PCRs of the virtual TPM for a unified kernel image on --disk
  --kind nitro-tpm
                PCRs of an EC2 instance, from the unified kernel image alone. The constraint also serves for 'claviger cluster init --constraint'

On TDX there is no constraint without RTMR0, which covers the code in the host's ACPI tables. The files alone do not
determine it. For QEMU, pass the event log of a guest with the same options on a host that you control. In a cloud, start a VM of the same type in
your own account, and pass --rtmr0 with the value that 'claviger cluster node' or 'claviger here' prints for it.

An image that GRUB boots is not a single file. Mount its partitions, and name them with --partition in place of IMAGE. The command follows GRUB through its
configuration to the default entry. If the files alone do not determine a condition, the command stops and names the line. Answer it with --known.

With --log the command replays the event log of a machine. On a TDX guest the log is in /sys/firmware/acpi/tables/data/CCEL, with a virtual TPM in
/sys/kernel/security/tpm0/binary_bios_measurements; on EC2 add --kind nitro-tpm. If a register has an unexpected value, the command names the first event
that can explain it. Expected values come from the image, the log of a known-good machine, the same machine's evidence, or a constraint.
The first two give the most precise answer.

An event log is not authenticated. Only evidence proves the values of the registers.

Exit code 0 means that no register differs.`,
		Example: `  claviger measure node.efi --kind tdx --firmware OVMF.fd --machine-log CCEL --machine-memory 4096
  claviger measure node.efi --kind nitro-tpm
  claviger measure vmlinuz --kind snp --firmware OVMF.amdsev.fd --initrd initrd.img --cmdline 'console=ttyS0' --vcpus 4 --cpu EPYC-Genoa
  claviger measure --kind azure --disk disk.raw --secure-boot --partition hd0,gpt1=/mnt --partition hd0,gpt15=/mnt/boot/efi \
    --known 'fwsetup --is-supported=0'
  claviger measure --log CCEL --good-log CCEL.before
  claviger measure --log CCEL --constraint 'TD:… RTMR1:… RTMR2:…'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.Run(s, cmd, args) },
	}
	f.Register(cmd)
	return cmd
}
