// Package deploy is not part of the supported API, and can change in any release.
//
// It embeds the recipe of the guest image, so that 'claviger guest' needs no copy of this repository.
package deploy

import (
	"embed"
	"io/fs"
)

// The patterns leave out mkosi.tools and mkosi.cache, which mkosi may create in a checkout.
//
//go:embed image/boot image/build image/folder.sh image/hash-packages image/pack image/settings
//go:embed image/mkosi.conf image/mkosi.profiles/guest.conf image/mkosi.repart image/guest.check image/guest.finalize
//go:embed image/dev image/folder image/guest systemd/claviger.sysusers systemd/guest
var recipe embed.FS

// GuestRecipe returns the files of this directory that build and boot a guest image. Their names and contents may change in any
// release. Embedding loses file modes: exactly the files that begin with "#!" are meant to be executable.
func GuestRecipe() fs.FS { return recipe }
