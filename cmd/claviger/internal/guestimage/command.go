// Package guestimage implements 'claviger guest', which checks, builds and boots the image of a confidential VM.
//
// The commands translate the user's folder into a temporary one that has only an image.conf and files/, and pass that to the embedded
// scripts of deploy/image. Only the script that builds the image runs as root. It gets no registry login, no secret and no Compose file.
package guestimage

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/guestlogs"
	"github.com/claviger/claviger/cmd/internal/cli"
)

const folderHelp = `

FOLDER is the current directory by default. It has a Compose file, or an image.conf with Debian packages and your own files/, or both.`

const updateHelp = "resolve all image tags again, and record their new digests in compose.lock"

// Command returns the command group 'claviger guest'.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("guest", "Run a Compose file or Debian packages in a confidential VM",
		upCommand(s),
		buildCommand(s),
		publishCommand(s),
		checkCommand(s),
		guestlogs.PsCommand(s),
		guestlogs.LogsCommand(s),
	)
}
