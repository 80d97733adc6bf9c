package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// errEmpty is an empty value. A script that forgot to set a variable would otherwise get what no flag at all means, and a check would
// pass that it has asked for.
var errEmpty = errors.New("it is empty; leave it out, or check for an unset shell variable")

// filled is a flag whose value is never empty. Where empty means something, say it with another flag.
type filled struct{ pflag.Value }

// Set implements pflag.Value.
func (v filled) Set(text string) error {
	parts := []string{text}
	if v.Type() == "stringSlice" {
		parts = strings.Split(text, ",")
	}
	for _, part := range parts {
		if strings.TrimSpace(part) == "" {
			return errEmpty
		}
	}
	return v.Value.Set(text)
}

// listed is filled for a flag with a list, which completion has to know.
type listed struct {
	filled
	pflag.SliceValue
}

// checks are the flags that name a check, a thing to be checked, or an input that other tools add up.
// Of two values the last would win, and the answer would look like one for both. Other flags may be overridden, as wrapper scripts do.
// COMMAND:FLAG counts in that command only.
var checks = strings.Fields(`constraint policy runtime nonce report-data cluster-id generation-id min-epoch statement proposal witnesses
	check register batch quote evidence root bundle collateral tcb-info qe-identity tcb-chain pck-crl root-crl amd-crl
	log good-log machine-log firmware initrd cmdline disk env-file file fetch:data`)

var errTwice = errors.New("the flag is given twice, but takes only one value")

// once is a flag that refuses a second, different value.
type once struct {
	pflag.Value
	first *string
}

// Set implements pflag.Value.
func (v *once) Set(text string) error {
	if v.first != nil && *v.first != text {
		return errTwice
	}
	v.first = &text
	return filled{v.Value}.Set(text)
}

var (
	// scalarTypes are the types of flags whose last value wins.
	scalarTypes = strings.Fields("string int int64 uint uint16 uint32 uint64")
	// settings are the flags that wrapper scripts commonly override, so they cause no warning.
	settings = strings.Fields("sim cluster dir host machine image image-version kind")
)

// overridable is a flag that notes whether a later value has replaced a different one.
type overridable struct {
	pflag.Value
	last       string
	overridden bool
}

// Set implements pflag.Value.
func (v *overridable) Set(text string) error {
	v.last, v.overridden = text, v.overridden || (v.last != "" && v.last != text)
	return v.Value.Set(text)
}

// Unused refuses the first of these flags that was given. The reason completes the sentence "--NAME has no effect".
func Unused(cmd *cobra.Command, reason string, names ...string) error {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			return Usagef("--%s has no effect %s", name, reason)
		}
	}
	return nil
}

// mayBeEmpty marks flags whose empty value means something else than none.
const mayBeEmpty = "claviger_may_be_empty"

// MayBeEmpty lets a flag be empty. Its help says what that means.
func MayBeEmpty(flags *pflag.FlagSet, name string) {
	if err := flags.SetAnnotation(name, mayBeEmpty, []string{"true"}); err != nil {
		panic(err) // there is no such flag
	}
}

// strict makes every flag and argument of a command and those below it refuse to be empty, and errors name what is missing.
func strict(cmd *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{cmd.Flags(), cmd.PersistentFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if f.DefValue == "[]" {
				f.DefValue = "" // the help would show it: it knows its own types only
			}
			if f.Annotations[mayBeEmpty] != nil {
				return
			}
			if list, ok := f.Value.(pflag.SliceValue); ok {
				f.Value = listed{filled{f.Value}, list}
			} else if (slices.Contains(checks, f.Name) || slices.Contains(checks, cmd.Name()+":"+f.Name)) && f.Value.Type() != "bool" {
				f.Value = &once{Value: f.Value}
			} else if f.Value.Type() == "string" {
				f.Value = filled{f.Value}
			}
			if slices.Contains(scalarTypes, f.Value.Type()) && !slices.Contains(settings, f.Name) {
				f.Value = &overridable{Value: f.Value}
			}
		})
	}
	cmd.Args = arguments(cmd.Use, cmd.Args)
	for _, below := range cmd.Commands() {
		strict(below)
	}
}

// Choices completes the values of a flag that takes one of a few.
func Choices(cmd *cobra.Command, flag string, values ...string) {
	if err := cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)); err != nil {
		panic(err) // there is no such flag, or it has its choices
	}
}

// completed offers files for the flags of a command and those below it that take them, as the help says, and nothing for other values.
func completed(cmd *cobra.Command) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if _, chosen := cmd.GetFlagCompletionFunc(f.Name); chosen || f.NoOptDefVal != "" {
			return
		}
		directive := cobra.ShellCompDirectiveNoFileComp
		switch kind, _ := pflag.UnquoteUsage(f); kind {
		case "file":
			return
		case "directory":
			directive = cobra.ShellCompDirectiveFilterDirs
		}
		_ = cmd.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(nil, directive)) // it has none, as was just seen
	})
	for _, below := range cmd.Commands() {
		completed(below)
	}
}

// arguments checks what a usage line says, as in "call FUNCTION [JSON...]", before the command's own check.
func arguments(use string, own cobra.PositionalArgs) cobra.PositionalArgs {
	names := strings.Fields(use)[1:]
	return func(cmd *cobra.Command, args []string) error {
		for i, name := range names {
			switch {
			case i >= len(args) && name[0] != '[':
				return fmt.Errorf("%s is missing, as in '%s %s'", name, cmd.CommandPath(), strings.Join(names, " "))
			case i < len(args) && strings.TrimSpace(args[i]) == "":
				return fmt.Errorf("%s: %w", strings.Trim(name, "[]."), errEmpty)
			}
		}
		if own == nil {
			return nil
		}
		err := own(cmd, args)
		if _, usage := errors.AsType[*UsageError](err); err != nil && !usage && len(args) > len(names) {
			return fmt.Errorf("unexpected argument %q; pass values with a flag, see --help", args[len(names)])
		}
		return err
	}
}

// flagError says which flags there are for one that there is not.
func flagError(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return Suggest(err, "--", unknown.GetSpecifiedName(), names)
}

// Suggest adds to an error which of the names somebody may have meant by a word.
func Suggest(err error, prefix, word string, names []string) error {
	all := &cobra.Command{SuggestionsMinimumDistance: 2}
	for _, name := range names {
		all.AddCommand(&cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}})
	}
	near := all.SuggestionsFor(word)
	if len(near) == 0 || word == "" {
		return err
	}
	slices.Sort(near)
	return fmt.Errorf("%w; did you mean %s%s?", err, prefix, strings.Join(near, " or "+prefix))
}
