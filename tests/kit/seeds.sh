# The variables from which the tests with random choices take their seeds.
# shellcheck shell=bash disable=SC2034

seed_variables=(SIM_FIRST SWIM_SEED YEAR_SEED PROPTEST_RNG_SEED FAULTS_SEED CHAOS_SEED CHURN_SEED FUZZ_SEED BACKUP_SEED
    FIREWALL_SEED)
