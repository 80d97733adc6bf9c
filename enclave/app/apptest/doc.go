// Package apptest runs an enclave app in tests, with a simulated cluster in the same process. A test can move the app between
// machines, and can attack it as a host would.
//
//	func TestMoves(t *testing.T) {
//		site := apptest.New(t)
//		here := site.Machine("here")
//		running := here.Start(config)
//		answer, err := running.Client().Call(t.Context(), "orders", []byte("two chairs"))
//		…
//		running.Stop()
//		there := site.Machine("there")
//		there.SetDisk(here.Disk())      // only the files move
//		running = there.Start(config)   // the app finds its data
//	}
//
// A test can simulate the following attacks. If one prevents the app from starting, [Machine.Refused] returns the reason.
//
//   - [Machine.SetDisk] with an older [Machine.Disk] rolls the disk back.
//   - [Machine.Clone] copies the disk, so that the app can run twice.
//   - [Machine.ExpireTCB] makes the machine's TCB out of date.
//   - [Machine.KeepCollateral] hides Intel's newer collateral.
//   - [Site.Stranger] starts another cluster, which the host has bootstrapped.
//   - A different [app.Config.Version] simulates a different build.
//
// A test can also simulate normal operations. [Site.LoseCluster] and [Site.RecoverCluster] simulate a recovery. A [Policy] can
// allow the next build. A [Door] gives clients one address while the app moves to another machine.
//
// To test a program that calls claviger.Open, let its code take a *claviger.Keys, and get one from [Machine.Keys].
//
// To run an app without a policy in another kind of TEE, set CLAVIGER_SIM_KIND with [Machine.Setenv]. For nitro-tpm and nitro,
// the site also makes the cluster allow AWS.
package apptest
