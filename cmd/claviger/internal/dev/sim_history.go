package dev

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// worldEvent describes a change that a command has made to a simulated world, that is, to the simulator's vendors, machines
// and clock. It is the command's result.
type worldEvent struct {
	World    string   `json:"world"`
	Day      string   `json:"day,omitempty"` // the day on which an evaluation takes effect, or the world's new date
	Machines []string `json:"machines,omitempty"`
	Firmware uint16   `json:"firmware,omitempty"` // the number of the provider's firmware update, counted from 1

	message string // the text output
}

// eventCommand completes cmd as a command that changes a simulated world. The command opens the world, calls apply with
// it and the arguments, and prints the event. Every process that has the world open sees the change.
func eventCommand(s *cli.Streams, cmd *cobra.Command, apply func(*sim.World, []string) (worldEvent, error)) *cobra.Command {
	var name string
	cmd.Flags().StringVar(&name, "sim", "", connect.WorldHelp)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		file, err := connect.FindWorld(s, name)
		if err != nil {
			return err
		}
		world, err := sim.OpenWorld(file)
		if err != nil {
			return &cli.UsageError{Err: err}
		}
		out, err := apply(world, args)
		if err != nil {
			return err
		}
		out.World = file
		return s.Print(out, func(w io.Writer) { fmt.Fprintln(w, out.message) })
	}
	return cmd
}

func simEvaluationCommand(s *cli.Streams) *cobra.Command {
	var from string
	cmd := eventCommand(s, &cobra.Command{
		Use: "evaluation", Short: "Simulate the publication of Intel's next TCB evaluation",
		Long: `Intel publishes each TCB evaluation about a year before it takes effect. 'claviger cluster status' then shows which
machines will be refused keys. Update them with 'claviger sim update', and advance the date with 'claviger sim day'.`,
		Example: "  claviger sim evaluation --sim claviger-dev/world.json\n  claviger sim evaluation --from 2027-12-14",
		Args:    cobra.NoArgs,
	}, func(w *sim.World, _ []string) (worldEvent, error) {
		day := w.Now().AddDate(1, 0, 0)
		if from != "" {
			var err error
			day, err = parseDay("--from", from)
			if err != nil {
				return worldEvent{}, err
			}
		}
		text := day.UTC().Format(time.DateOnly)
		message := fmt.Sprintf("Intel's next evaluation takes effect on %s. Machines that have had no update by then will be out of date.", text)
		return worldEvent{Day: text, message: message}, w.PublishEvaluation(day)
	})
	cmd.Flags().StringVar(&from, "from", "", "`day` on which it takes effect, such as 2027-12-14; default a year from now")
	return cmd
}

func simUpdateCommand(s *cli.Streams) *cobra.Command {
	return eventCommand(s, &cobra.Command{
		Use: "update MACHINE...", Short: "Update simulated machines to the newest TCB level",
		Long: `The update applies only to enclaves that start afterwards. In 'claviger dev', the key nodes run on the machines kds-a,
kds-b and kds-c, and the function host on fn-1. Measurements do not change; use 'claviger sim firmware' for that.`,
		Example: "  claviger sim update laptop server",
		Args:    cobra.MinimumNArgs(1),
	}, func(w *sim.World, machines []string) (worldEvent, error) {
		message := fmt.Sprintf("The newest firmware is on %s. Restart the enclaves there.", strings.Join(machines, ", "))
		return worldEvent{Machines: machines, message: message}, w.UpdateFirmware(machines...)
	})
}

func simDayCommand(s *cli.Streams) *cobra.Command {
	return eventCommand(s, &cobra.Command{
		Use: "day DAY", Short: "Advance the date of a simulated world",
		Long:    `Running nodes, apps and the simulated vendor adopt the new date within a second. The date cannot be set back.`,
		Example: "  claviger sim day 2027-12-14",
		Args:    cobra.ExactArgs(1),
	}, func(w *sim.World, args []string) (worldEvent, error) {
		day, err := parseDay("the day", args[0])
		if err != nil {
			return worldEvent{}, err
		}
		return worldEvent{Day: args[0], message: "It is " + args[0] + "."}, w.MoveTo(day)
	})
}

func parseDay(what, text string) (time.Time, error) {
	day, err := time.Parse(time.DateOnly, text)
	if err != nil {
		return day, cli.Usagef("%s: %.40q: use the form 2027-12-14", what, text)
	}
	return day, nil
}
