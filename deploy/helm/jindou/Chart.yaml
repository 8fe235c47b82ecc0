apiVersion: v2
name: jindou
description: A message server compatible with WuKongIM v2.2.5
type: application
version: 0.6.0
appVersion: "0.6.0"
# Node IDs need StatefulSet start ordinals and the pod-index label.
kubeVersion: ">=1.28.0-0"
