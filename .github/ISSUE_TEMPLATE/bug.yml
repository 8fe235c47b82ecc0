name: Bug report
description: Report incorrect behaviour, in English or Chinese.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Report vulnerabilities privately, as SECURITY.md describes. Remove tokens, passwords and message contents from what you paste.
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: The steps to reproduce it, what you expected, and what happened. If WuKongIM behaves differently, give its version.
    validations: { required: true }
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `jindou --version`.
    validations: { required: true }
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: The distribution, the output of `uname -rm`, how you installed Jindou, and the client SDK with its version.
    validations: { required: true }
  - type: textarea
    id: status
    attributes:
      label: Cluster status
      description: The output of `jindou cluster status`, also for a single node.
      render: text
  - type: textarea
    id: logs
    attributes:
      label: Logs and settings
      description: The startup log, the lines around the failure, and the settings that you changed.
      render: text
