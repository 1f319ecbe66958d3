// Restricts the name lookups of a program that is linked statically against glibc to /etc/hosts and DNS, as in etcd. .ci/package/build links
// this file into every program.
//
// For any other source in /etc/nsswitch.conf, such as `myhostname` or `resolve`, glibc would load the host's module, and with it the host's C
// library. Two different versions of glibc in one process crash it.

#define _GNU_SOURCE
#include <nss.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#if !__GLIBC_PREREQ(2, 34)
#error "Before glibc 2.34, even /etc/hosts and DNS need modules. Build the packages on a newer system, or set TARGET to a target for musl."
#endif

static const char SEPARATORS[] = " \t\r\n";

// Replaces each action, such as `[NOTFOUND=return]`, with spaces.
static void remove_actions(char *sources) {
  for (char *action = strchr(sources, '['); action != NULL; action = strchr(action, '[')) {
    size_t length = strcspn(action, "]");
    memset(action, ' ', action[length] == ']' ? length + 1 : length);
  }
}

// Returns the built-in sources that stand for those of a `hosts:` line, in its order. The line is modified.
static const char *builtin_sources(char *sources) {
  bool has_files = false;
  bool has_dns = false;
  bool has_module = false;
  bool is_dns_first = false;

  remove_actions(sources);

  char *rest;
  for (char *source = strtok_r(sources, SEPARATORS, &rest); source != NULL; source = strtok_r(NULL, SEPARATORS, &rest)) {
    if (strcmp(source, "files") == 0) {
      has_files = true;
    } else if (strcmp(source, "dns") == 0) {
      has_dns = true;
      is_dns_first = is_dns_first || !has_files;
    } else {
      has_module = true;
    }
  }

  // A module such as `resolve` reads /etc/hosts and queries DNS itself, so it stands for both.
  if (has_files && !has_dns && !has_module) {
    return "files";
  }
  if (has_dns && !has_files && !has_module) {
    return "dns";
  }
  return has_files && is_dns_first ? "dns files" : "files dns";
}

// Runs before `main`. glibc then no longer reads nsswitch.conf again, so a later edit cannot add a module either.
__attribute__((constructor)) static void restrict_name_lookups(void) {
  const char *sources = "files dns";

  FILE *file = fopen("/etc/nsswitch.conf", "re");
  if (file != NULL) {
    char *line = NULL;
    size_t capacity = 0;
    while (getline(&line, &capacity, file) >= 0) {
      line[strcspn(line, "#")] = '\0';

      int sources_offset = 0;
      sscanf(line, " hosts :%n", &sources_offset);
      if (sources_offset > 0) {
        sources = builtin_sources(line + sources_offset);
      }
    }

    free(line);
    fclose(file);
  }

  __nss_configure_lookup("hosts", sources);
}
