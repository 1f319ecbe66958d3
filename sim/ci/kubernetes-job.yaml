# An example: splits a range of seeds over the pods of an indexed Job, and keeps the failing cases on a shared volume.
# Each line of a pod's output is the result of a seed, in JSON.
# Set REPOSITORY and COMMIT, and create the claim `norn-sweep`, which all pods must be able to mount.
apiVersion: batch/v1
kind: Job
metadata:
  name: norn-sweep
spec:
  completionMode: Indexed
  completions: &shards 4
  parallelism: *shards
  # A seed that has failed would fail again. The other shards go on.
  backoffLimitPerIndex: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: sweep
          image: rust:1
          env:
            - { name: REPOSITORY, value: https://git.example.com/norn.git }
            # Replace this with a hash: a seed gives the same run only with the same commit.
            - { name: COMMIT, value: main }
            - { name: SEEDS, value: 0..80000 }
            - { name: TIER, value: core }
            # The same number as `completions`.
            - { name: SHARDS, value: "4" }
          command:
            - bash
            - -euc
            - |
              git clone --quiet "$REPOSITORY" /tmp/norn
              cd /tmp/norn
              git checkout --quiet "$COMMIT"

              let shard=JOB_COMPLETION_INDEX+1
              cargo sim-optimized sweep --tier "$TIER" --seeds "$SEEDS" --shard "$shard/$SHARDS" --jobs 2 --format json --keep-going --keep /failures
          resources:
            requests: { cpu: 2, memory: 8Gi }
          volumeMounts:
            - { name: failures, mountPath: /failures }
      volumes:
        - name: failures
          persistentVolumeClaim: { claimName: norn-sweep }
