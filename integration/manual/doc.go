// Package manual runs the commands of the README, the tutorials, the guides and the examples, and compares the results with what the
// pages promise. It also checks the links between pages.
//
// The tests follow pages in three ways:
//
//   - A pageReader runs each command of a page's console blocks, and compares its output with the page (transcript_test.go). It builds on
//     userShell, which runs commands in one user's folder (firsthour_test.go).
//   - For a page that shows no output, a test joins the sh blocks into one script, and checks that script's output itself.
//     TestUpgradeFrom0140 takes them one by one, because it plays the machines and workloads in between.
//   - TestGuidesLoseNothing follows the guides on recovery, rotation and backups in many orders, and checks that no workload loses data or
//     keys. guides_test.go has the overview and the terms of the files guides_*_test.go.
//
// tutorials_test.go lists how these runs differ from what a person does.
package manual
