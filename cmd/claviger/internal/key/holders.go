package key

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// keyMovedCommand returns 'claviger key moved'. A holder is a store, disk or program that needs a key version. It has moved
// once its data is re-encrypted with another version.
func keyMovedCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var to api.Version
	var allAsked bool
	var asked []string // with --all-asked: the holders that were refused an earlier version
	cmd := stepCommand(s, &f, &cobra.Command{
		Use: "moved POLICY [HOLDER...]", Short: "Record that holders have re-encrypted their data with another key version",
		Long: `Re-encrypt the data first. The inventory then lists these holders under this version, and a holder of the
kind program receives this version of its key. To undo this, run the command with the earlier version.

HOLDER is a program, named, asked or build entry from 'claviger key inventory'.`,
		Example: `  claviger key moved acme/orders program:db --key-version 2 --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger key moved acme/orders --all-asked --key-version 2 --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.MinimumNArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) error {
			for _, holder := range args[1:] {
				if _, err := api.ParseHolder(holder); err != nil {
					return cli.Usagef("%q: %w; write KIND:NAME, as 'claviger key inventory' shows it", holder, err)
				}
			}
			if !allAsked {
				return nil
			}
			holders, err := f.Holders(cmd.Context(), args[0])
			for _, h := range holders {
				if h.Kind == api.HolderAsked && h.Counter < to.Counter {
					asked = append(asked, h.Kind+":"+h.Name)
				}
			}
			return err
		},
	}, func(args []string) admin.Change {
		return admin.Move(args[0], slices.Concat(args[1:], asked), to)
	})
	cmd.Flags().Uint64Var(&to.Counter, "key-version", 0, "key `version` with which the data is now encrypted")
	cli.Renamed(cmd.Flags(), "counter", "key-version")
	cmd.Flags().Uint64Var(&to.Generation, "generation", 0, "root `generation` of that version; the command says when it is needed")
	cmd.Flags().BoolVar(&allAsked, "all-asked", false, "also move all holders that were refused an earlier version")
	return cmd
}

// offer is a set of keys that one build offers to hand over to a policy. It fits into one statement.
type offer struct {
	Hash     string           `json:"offer"`
	Says     []string         `json:"says"`
	Handover *govern.Handover `json:"handover"`
}

// groupOffers groups the offered keys by build. If names is not empty, it includes only the keys with those names.
func groupOffers(holders []api.PolicyHolder, names []string) []offer {
	offers := []offer{}
	for _, h := range holders {
		if h.Offer == nil || h.Build == nil {
			continue
		}
		if len(names) > 0 && !slices.Contains(names, h.Name) {
			continue
		}

		// Add the key to this build's offer, or start a new offer if there is none with room.
		at := slices.IndexFunc(offers, func(o offer) bool {
			return o.Handover.TEE == h.Build.TEE && o.Handover.Code == h.Offer.Code && len(o.Handover.Keys) < maxKeysPerOffer
		})
		if at < 0 {
			at = len(offers)
			offers = append(offers, offer{Handover: &govern.Handover{TEE: h.Build.TEE, Code: h.Offer.Code}})
		}
		o := &offers[at]
		o.Handover.Keys = append(o.Handover.Keys, govern.OfferedKey{Name: h.Name, Offer: h.Offer.ID, Replaces: h.Offer.Replaces})
		text, _ := json.Marshal(o.Handover)
		o.Hash = api.ID(sha256.Sum256(text)).String()
		o.Says = gate.ExplainStep(&govern.Statement{Kind: govern.SettleHandover, Handover: o.Handover}, nil)
	}
	return offers
}

// maxKeysPerOffer limits an offer to what fits into one statement.
const maxKeysPerOffer = 20

func keyHandOverCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var chosen string
	var reject bool
	var handover *govern.Handover
	cmd := stepCommand(s, &f, &cobra.Command{
		Use: "handover POLICY [NAME...]", Short: "Migrate keys to a policy by accepting a build's offer",
		Long: `A build whose data is encrypted with its own keys can offer these keys to a policy. Once the approvers sign, every build that the
policy allows can obtain them. Accept only offers that you expect: the offering build still knows the keys after it is revoked.

Without --offer, the command lists the offers and changes nothing. Listing requires an approver's --key. NAME selects specific keys.`,
		Example: `  claviger key handover acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger key handover acme/orders --offer 4fe6… --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.MinimumNArgs(1),
	}, func(args []string) admin.Change {
		return admin.SettleHandover(args[0], handover)
	})

	// Look up the offers first. Without --offer, list them instead of signing.
	sign := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		holders, err := f.Holders(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		offers := groupOffers(holders, args[1:])
		if chosen != "" {
			at := slices.IndexFunc(offers, func(o offer) bool { return o.Hash == chosen })
			if at < 0 {
				return fmt.Errorf("no such offer is pending: it was accepted, rejected or changed; list the offers again without --offer")
			}
			handover = offers[at].Handover
			handover.Reject = reject
			return sign(cmd, args)
		}
		return s.Print(map[string]any{"offers": offers}, func(w io.Writer) { writeOffers(w, offers, args, reject) })
	}
	cmd.Flags().StringVar(&chosen, "offer", "", "`hash` of the offer to sign, as shown without this flag")
	cmd.Flags().BoolVar(&reject, "reject", false, "reject the offer, so that programs get the policy's own keys")
	return cmd
}

func writeOffers(w io.Writer, offers []offer, args []string, reject bool) {
	command := "claviger key handover"
	for _, arg := range args {
		command += " " + remedy.Word(arg)
	}
	if reject {
		command += " --reject"
	}
	table := cli.Rows{W: w}
	for _, o := range offers {
		table.List("offer", o.Says)
		fmt.Fprintf(w, "\nNothing was signed, so nothing has changed. To sign: %s --offer %s --key …\n\n", command, o.Hash)
	}
	if len(offers) == 0 {
		fmt.Fprintln(w, "No offer is pending. A build offers its keys with 'claviger run-key handover', and an app does it at its start.")
	}
}
