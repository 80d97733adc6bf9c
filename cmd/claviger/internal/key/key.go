// Package key implements 'claviger key', which requests keys and manages their versions: rotation, disabling and retirement.
package key

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/derive"
)

// Command returns 'claviger key' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("key", "Request keys, and rotate, disable or retire key versions",
		keyDeriveCommand(s),
		keyPublicCommand(s),
		keyVersionsCommand(s),
		keyInventoryCommand(s),
		keyRotateCommand(s),
		keyMovedCommand(s),
		keyDisableCommand(s),
		keyEnableCommand(s),
		keyRetireCommand(s),
		keyHandOverCommand(s),
		keyInspectCommand(s),
	)
}

// derivedKey is the JSON output of 'claviger key derive'. It may include the key itself because the enclave is simulated, so
// its host can see everything anyway.
type derivedKey struct {
	Key        string      `json:"key"` // hex, or an AGE-SECRET-KEY
	Purpose    string      `json:"purpose"`
	Name       string      `json:"name"`
	Constraint string      `json:"constraint"`
	Realm      string      `json:"realm"`
	Version    api.Version `json:"version"`
	ClusterID  api.ID      `json:"cluster_id"`
	Epoch      uint64      `json:"epoch"`
	LogIndex   uint64      `json:"log_index"`
}

func keyDeriveCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var image connect.ImageFlags
	key := connect.KeyFlags{Purpose: "aes-256"}
	var receipt string
	cmd := &cobra.Command{
		Use: "derive", Short: "Request a key as a simulated enclave",
		Long: `Launches a simulated enclave, attests it to the cluster over TLS, and prints the key that it receives. By default the key is bound to
this exact image, which gets the same key on every machine, while other code is refused. SEC:STALE in the constraint is the default TCB
requirement, not an error: it also accepts platforms that await a security update. Real enclaves use claviger.Open, or run in a guest.

Under a policy, the command prints the key that workloads get. After a rotation, it needs --key-version. Under another constraint,
it needs --generation after a recovery. The value 0 asks for the newest key, which changes with the next rotation or recovery.`,
		Example: `  claviger key derive --sim tour/world.json --machine laptop --image orders --name db --policy dev/orders --key-version 1
  claviger key derive --sim tour/world.json --machine laptop --image other --name db --purpose aes-256 \
    --policy "$(claviger key derive … --json | jq -r .constraint)"    # refused: another measurement`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.Open()
			if err != nil {
				return err
			}
			tee, err := image.Launch(t)
			if err != nil {
				return err
			}
			if key.Constraint == "" {
				key.Constraint = tee.Image().Constraint()
			}
			if err := cluster.ResolvePolicyName(cmd.Context(), &key.Constraint); err != nil {
				return err
			}
			if err := key.Check(); err != nil {
				return err
			}
			return cluster.Call(cmd.Context(), t, tee, func(ctx context.Context, c *client.Client) error {
				req := key.Request()
				explainer := admission.Explainer{Cluster: c, TEE: tee, Constraint: req.Constraint}
				explain := func(err error) error {
					return holder.ExplainWeakConstraint(explainer.ExplainDenial(ctx, err), "--policy", req.Constraint)
				}
				req.Newest = asksForNewest(cmd, req.Version)
				req.Version, err = completeVersion(ctx, c, req, namesRoot(cmd))
				if err != nil {
					return explain(err)
				}
				return explain(deriveAndPrint(ctx, s, c, req, receipt))
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	image.Register(cmd)
	key.Register(cmd, "`constraint` that the key is bound to, such as POLICY:<id> or TEAM/NAME; default this exact image")
	cmd.Flags().StringVar(&receipt, "receipt", "", "write the key release receipt to this `file`; a recovery can use it to detect a rollback")
	return cmd
}

func deriveAndPrint(ctx context.Context, s *cli.Streams, c *client.Client, req api.KeyRequest, receiptFile string) error {
	k, reply, err := c.Key(ctx, req)
	if err != nil {
		return err
	}
	defer k.Destroy()
	if err := writeReceipt(receiptFile, &reply.Receipt); err != nil {
		return err
	}
	if userinput.NamesFirmware(reply.Constraint) {
		s.Notice("warning: this key is bound to the firmware of a VM, so the provider's next update destroys it, " +
			"and 'claviger cluster status' now reports that risk. With --policy TEAM/NAME, a key survives the update.")
	}
	return printDerived(s, k, reply)
}

// writeReceipt saves a verified receipt to the named file. It does nothing if name is empty.
func writeReceipt(name string, r *api.Receipt) error {
	if name == "" {
		return nil
	}
	raw, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return files.Replace(name, append(raw, '\n'))
}

func printDerived(s *cli.Streams, k secret.Key, reply api.KeyReply) error {
	text, err := keyText(k, reply.Purpose)
	if err != nil {
		return err
	}
	out := derivedKey{
		Key:        text,
		Purpose:    reply.Purpose,
		Name:       reply.Name,
		Constraint: reply.Constraint,
		Realm:      reply.Realm,
		Version:    reply.Version,
		ClusterID:  reply.ClusterID,
		Epoch:      reply.Epoch,
		LogIndex:   reply.Receipt.Index,
	}
	return s.Print(out, func(w io.Writer) {
		table := cli.Rows{W: w}
		table.Add("key", "%s", out.Key)
		table.Add("purpose, name", "%s, %s", out.Purpose, out.Name)
		table.Add("bound to", "%s", out.Constraint)
		if strings.Contains(out.Constraint, "SEC:STALE") {
			table.Add("", "SEC:STALE is the default: it also accepts platforms that await a security update")
		}
		table.Add("realm", "%s", out.Realm)
		addVersionRow(table, out.Version)
		table.Add("recorded", "leaf %d of cluster %s, epoch %d; receipt verified", out.LogIndex, out.ClusterID, out.Epoch)
	})
}

// keyText formats a key for output: as an age identity for the purpose age, and as hex for all others.
func keyText(k secret.Key, purpose string) (string, error) {
	if purpose == derive.Age.String() {
		identity, err := derive.AgeIdentity(k)
		if err != nil {
			return "", err
		}
		return identity.String(), nil
	}
	raw := k.Reveal()
	defer clear(raw)
	return hex.EncodeToString(raw), nil
}

func keyPublicCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var key connect.KeyFlags
	var asAge, asPEM bool
	var app string
	cmd := &cobra.Command{
		Use: "public", Short: "Get the public key of a key pair, without attestation",
		Long: `Prints the public key whose private key is released to enclaves that satisfy the constraint. No such enclave has to
exist yet, so you can encrypt data for it in advance. The command verifies the cluster's signature on the response.
--age prints an age recipient.

By default you get the version to which programs have pinned this name, but only while that is the newest: a build that was revoked
before a rotation may know the earlier ones. Otherwise the command asks you to name the version as soon as there are several.
For a key from App.Key, pass --app. For a program with version=N, pass --key-version N. A note on standard error says if a newer
version exists.`,
		Example: `  claviger key public --sim tour/world.json --policy "C:$MRENCLAVE" --name mail --purpose x25519
  age -r "$(claviger key public --sim tour/world.json --policy "C:$MRENCLAVE" --name inbox --age)" <plain >sealed.age`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cluster.ResolvePolicyName(cmd.Context(), &key.Constraint); err != nil {
				return err
			}
			if err := key.CheckPublic(asAge); err != nil {
				return err
			}
			if asPEM && !slices.Contains([]string{"p256", "ed25519", "x25519"}, key.Purpose) {
				return cli.Usagef("--pem needs purpose p256, ed25519 or x25519, not %s", key.Purpose)
			}
			t, err := cluster.Open()
			if err != nil {
				return err
			}

			req := key.PublicRequest()
			if app != "" {
				req.Name = app + "/key/" + req.Name
				req.Version.Generation = cmp.Or(req.Version.Generation, api.FirstGeneration)
			}
			req.Newest = asksForNewest(cmd, key.PublicRequest().Version)
			if req.Version.Counter == 0 {
				_, _ = rand.Read(req.Nonce[:]) // never fails; the cluster then refuses if it may have lost a rotation
			}
			return cluster.Call(cmd.Context(), t, nil, func(ctx context.Context, c *client.Client) error {
				var note string
				switch {
				case namesRoot(cmd):
					req.Version, err = completeVersion(ctx, c, api.KeyRequest(req), true)
				case !req.Newest:
					req.Version, note, err = versionInUse(ctx, c, &req, app != "")
				}
				if err != nil {
					return err
				}
				if note != "" && !s.JSON {
					fmt.Fprintln(s.Err, note)
				}
				reply, err := c.PublicKey(ctx, req)
				if err != nil {
					return err
				}
				if !s.JSON {
					note, err := describeNewerVersion(ctx, c, req, reply.Version)
					if err != nil {
						return err
					}
					if note != "" {
						fmt.Fprintln(s.Err, note)
					}
				}
				if asPEM {
					return printPEM(s, reply)
				}
				return printPublic(s, reply, asAge)
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	key.Register(cmd, "`constraint` that the private key is bound to, such as POLICY:<id>; on the simulator also TEAM/NAME")
	cmd.Flags().StringVar(&app, "app", "", "`name` of the app or program whose code gets the key with App.Key, Keys.Key or Keys.Identity")
	cmd.Flags().BoolVar(&asPEM, "pem", false, "print the key as PEM and nothing else, as OpenSSL reads it")
	cmd.Flags().BoolVar(&asAge, "age", false, "print an age recipient and nothing else; implies --purpose age")
	addAddressForm(s, cmd, &cluster, &asAge)
	return cmd
}

// addVersionRow prints a key's version with the id of its root. Two roots may have had the same generation number, but never
// the same id.
func addVersionRow(r cli.Rows, v api.Version) {
	r.Add("version", "%d.%d, of the root with id %s", v.Generation, v.Counter, v.GenerationID)
}

func printPublic(s *cli.Streams, reply api.PublicKeyReply, asAge bool) error {
	return s.Print(reply, func(w io.Writer) {
		if asAge {
			fmt.Fprintln(w, reply.Recipient)
			return
		}
		table := cli.Rows{W: w}
		table.Add("public key", "%s", hex.EncodeToString(reply.PublicKey))
		if reply.Recipient != "" {
			table.Add("recipient", "%s", reply.Recipient)
		}
		table.Add("purpose, name", "%s, %s", reply.Purpose, reply.Name)
		table.Add("bound to", "%s", reply.Constraint)
		table.Add("can change", "%t", reply.Mutable)
		addVersionRow(table, reply.Version)
		table.Add("signed by", "identity key of cluster %s, epoch %d; verified", reply.ClusterID, reply.Epoch)
	})
}
