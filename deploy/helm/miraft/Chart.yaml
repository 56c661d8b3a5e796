apiVersion: v2
name: miraft
description: Miraft, a store that speaks Redis's protocol and keeps every key on several machines
type: application
version: 0.14.0
appVersion: "0.14.0"
# A meta node takes its number from the label that StatefulSets put on their pods since 1.28.
kubeVersion: ">=1.28.0-0"
