package guestimage

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

func checkCommand(s *cli.Streams) *cobra.Command {
	var f folder
	var offline, update bool
	cmd := &cobra.Command{
		Use: "check [FOLDER]", Short: "Check a Compose file or an image folder, and lock its container images",
		Long: `Reports what a production build would refuse or ignore in the folder, and lists the services, published ports and secrets. It records the
digests of new images in compose.lock, and downloads the images to check them. It needs neither root nor Linux nor a cluster.
Only a build checks the contents of Debian packages and of files/.` + folderHelp,
		Example: "  claviger guest check\n  claviger guest check --update\n  claviger guest check notes --offline",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if offline && update {
				return cli.Usagef("--update needs the registry, so it cannot be combined with --offline")
			}
			if err := f.load(cmd.Context(), args); err != nil {
				return err
			}
			f.warnOfPlatforms()
			if !offline {
				if err := f.lockAndPull(cmd.Context(), update); err != nil {
					return err
				}
			}
			c := f.describeContents()
			return s.Print(c, func(w io.Writer) {
				c.printText(w)
				if offline && f.project != nil {
					fmt.Fprintln(w, "\nThe folder is accepted. Its container images and compose.lock were not checked.")
				} else {
					fmt.Fprintln(w, "\nThe folder is accepted.")
				}
			})
		},
	}
	f.registerFlags(s, cmd)
	cmd.Flags().BoolVar(&offline, "offline", false, "contact no registry, and write nothing")
	cmd.Flags().BoolVar(&update, "update", false, updateHelp)
	cmd.Flags().BoolVar(&f.development, "dev", false, "apply the rules of 'claviger guest up', which accepts literal passwords")
	return cmd
}

// warnOfPlatforms only warns, because the firmware and the other files of a platform may exist only on the build machine.
func (f *folder) warnOfPlatforms() {
	if f.development {
		return
	}
	const anyRTMR0Unsafe = false
	if _, err := f.readPlatforms(anyRTMR0Unsafe); err != nil {
		f.warn(err.Error())
	}
}

// contents says what a guest runs, and what it needs.
type contents struct {
	Services []string        `json:"services"`
	Packages []string        `json:"packages"`
	Ports    []publishedPort `json:"ports"`
	Secrets  []neededSecret  `json:"secrets"`
}

func (f *folder) describeContents() contents {
	c := contents{
		Services: []string{},
		Packages: append([]string{}, f.settings.words("packages")...),
		Ports:    f.publishedPorts(),
		Secrets:  f.neededSecrets(),
	}
	for _, service := range f.application().Services {
		c.Services = append(c.Services, service.Name)
	}
	return c
}

func (c contents) printText(w io.Writer) {
	table := cli.Rows{W: w}
	if len(c.Services) > 0 {
		table.Add("services", "%s", strings.Join(c.Services, ", "))
	}
	if len(c.Packages) > 0 {
		table.Add("packages", "%s", strings.Join(c.Packages, ", "))
	}
	for _, port := range c.Ports {
		table.Add("published port", "%s", port)
	}
	for _, secret := range c.Secrets {
		if len(secret.Variables) > 0 {
			table.Add("secret", "%s, with %s", secret.Name, strings.Join(secret.Variables, ", "))
		} else {
			table.Add("secret", "%s", secret.Name)
		}
	}
	if len(c.Ports) > 0 {
		fmt.Fprintln(w, "\nThe host can connect to published ports and read their traffic, so they need TLS and authentication.")
	}
}
