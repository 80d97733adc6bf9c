// Package prediction predicts the measurement registers of an image before it boots, and explains those of a running
// machine from its event log. [Flags] describe the machine. A [Plan] checks them before the image is built.
package prediction
