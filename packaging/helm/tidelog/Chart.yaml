apiVersion: v2
name: tidelog
description: A Tidelog cluster with logins and TLS, whose brokers are spread over zones
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
# The pods take their broker IDs from ordinals that start at 1.
kubeVersion: ">=1.31.0-0"
keywords: [kafka, log, queue, streaming]
